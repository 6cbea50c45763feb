//! A key with a hook that a test calls at every operation on it, and a count of its instances.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    Hash,
    Eq,
    Clone,
    Drop,
}

pub const OPS: [Op; 4] = [Op::Hash, Op::Eq, Op::Clone, Op::Drop];

type Hook = Arc<dyn Fn(Op, u64) + Send + Sync>;

/// All instances that are alive, and the hook.
#[derive(Default)]
pub struct Census {
    state: Mutex<State>,
    collides: AtomicBool,
}

#[derive(Default)]
struct State {
    alive: HashSet<u64>,
    born: u64,
    dropped_twice: u64,
    hook: Option<Hook>,
}

impl Census {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Calls `hook` with the key's number at every operation from now on.
    pub fn plan(&self, hook: impl Fn(Op, u64) + Send + Sync + 'static) {
        self.state.lock().unwrap().hook = Some(Arc::new(hook));
    }

    /// Gives the keys below 8 one hash. Call it before any of them is used.
    pub fn collide(&self) {
        self.collides.store(true, Relaxed);
    }

    pub fn unplan(&self) {
        self.state.lock().unwrap().hook = None;
    }

    pub fn alive(&self) -> usize {
        self.state.lock().unwrap().alive.len()
    }

    /// Panics unless every instance was dropped exactly once.
    #[track_caller]
    pub fn assert_all_gone(&self) {
        self.assert_none_dropped_twice();
        let state = self.state.lock().unwrap();
        assert_eq!(state.alive.len(), 0, "keys leaked, of {} born", state.born);
    }

    #[track_caller]
    pub fn assert_none_dropped_twice(&self) {
        let dropped_twice = self.state.lock().unwrap().dropped_twice;
        assert_eq!(dropped_twice, 0, "keys were dropped twice");
    }

    fn birth(&self) -> u64 {
        let mut state = self.state.lock().unwrap();
        state.born += 1;
        let instance = state.born;
        state.alive.insert(instance);
        instance
    }

    fn happens(&self, op: Op, id: u64) {
        // Called outside the lock, because the hook may block, panic, or set another hook.
        let hook = self.state.lock().unwrap().hook.clone();
        if let Some(hook) = hook {
            hook(op, id);
        }
    }
}

pub struct Odd {
    pub id: u64,
    instance: u64,
    census: Arc<Census>,
}

impl Odd {
    pub fn new(id: u64, census: &Arc<Census>) -> Self {
        Self { id, instance: census.birth(), census: census.clone() }
    }
}

impl std::fmt::Debug for Odd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}

impl Hash for Odd {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.census.happens(Op::Hash, self.id);
        if self.id >= 8 || !self.census.collides.load(Relaxed) {
            self.id.hash(hasher);
        }
    }
}

impl PartialEq for Odd {
    fn eq(&self, other: &Self) -> bool {
        self.census.happens(Op::Eq, self.id);
        self.id == other.id
    }
}

impl Eq for Odd {}

impl Ord for Odd {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.id.cmp(&other.id)
    }
}

impl PartialOrd for Odd {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Clone for Odd {
    fn clone(&self) -> Self {
        self.census.happens(Op::Clone, self.id);
        Self::new(self.id, &self.census)
    }
}

impl Drop for Odd {
    fn drop(&mut self) {
        {
            let mut state = self.census.state.lock().unwrap();
            if !state.alive.remove(&self.instance) {
                state.dropped_twice += 1;
            }
        }
        // A second panic during an unwind would abort the process.
        if !std::thread::panicking() {
            self.census.happens(Op::Drop, self.id);
        }
    }
}

/// Panics without a message, because the test expects it.
pub fn planned_panic() -> ! {
    std::panic::resume_unwind(Box::new("planned"))
}
