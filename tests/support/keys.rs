//! A key with a hook that a test calls at every operation on it, and a count of its instances.

use std::cell::RefCell;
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

type Act = Box<dyn FnOnce()>;

thread_local!(static MEANWHILE: RefCell<Option<(Op, Act)>> = const { RefCell::new(None) });

/// Runs `act` inside this thread's next `op` on a key, as if that took so long that another thread acted meanwhile.
pub fn meanwhile(op: Op, act: impl FnOnce() + 'static) {
    MEANWHILE.set(Some((op, Box::new(act))));
}

/// Returns whether the closure of the last [`meanwhile`] has run.
pub fn has_acted() -> bool {
    MEANWHILE.with_borrow(Option::is_none)
}

/// All instances that are alive, and the hook.
#[derive(Default)]
pub struct Census {
    state: Mutex<State>,
    collides: AtomicBool,
}

#[derive(Default)]
struct State {
    /// For each instance that was made, whether it is alive.
    is_alive: Vec<bool>,
    alive: usize,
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
        self.state.lock().unwrap().alive
    }

    /// Panics unless every instance was dropped exactly once.
    #[track_caller]
    pub fn assert_all_gone(&self) {
        self.assert_none_dropped_twice();
        let state = self.state.lock().unwrap();
        assert_eq!(state.alive, 0, "keys leaked, of {} born", state.is_alive.len());
    }

    #[track_caller]
    pub fn assert_none_dropped_twice(&self) {
        let dropped_twice = self.state.lock().unwrap().dropped_twice;
        assert_eq!(dropped_twice, 0, "keys were dropped twice");
    }

    fn birth(&self) -> usize {
        let mut state = self.state.lock().unwrap();
        state.alive += 1;
        state.is_alive.push(true);
        state.is_alive.len() - 1
    }

    fn happens(&self, op: Op, id: u64) {
        let due = MEANWHILE.try_with(|it| it.borrow_mut().take_if(|(at, _)| *at == op));
        if let Ok(Some((_, act))) = due {
            act();
        }
        // Called outside the lock, because the hook may block, panic, or set another hook.
        let hook = self.state.lock().unwrap().hook.clone();
        if let Some(hook) = hook {
            hook(op, id);
        }
    }
}

pub struct Odd {
    pub id: u64,
    instance: usize,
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
            if std::mem::take(&mut state.is_alive[self.instance]) {
                state.alive -= 1;
            } else {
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
