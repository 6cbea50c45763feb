//! Compares a timer wheel with a sorted map.
//!
//! The wheel starts near a boundary of a level or near an end of the range. Ticks are near the present, near other
//! boundaries, or of any magnitude.

#[path = "../../tests/table/wheel/model.rs"]
mod model;

use arbitrary::Arbitrary;

use self::model::Pair;
use crate::choice::choice;

/// Where a wheel starts, and what happens to it.
#[derive(Arbitrary, Debug)]
pub struct Input {
    start: Tick,
    moves: Vec<Move>,
}

choice! {
    /// An operation on the wheel.
    enum Move {
        Insert(Tick),
        /// Inserts many entries under one tick, so that buckets get long.
        InsertMany(Tick, u8),
        Refile(u16, Tick),
        Remove(u16),
        /// Removes all entries except every n-th one.
        RemoveMany(u8),
        UseStale(u16),
        Pop(Tick),
        PopSome(Tick, u8),
        PopAll(Tick),
        PopNext,
    }

    /// A tick, absolute or relative to now.
    enum Tick {
        After(u8),
        Later(u16),
        Before(u8),
        /// The next boundary of a level, or the previous one, plus or minus some ticks.
        Boundary { level: u8, ahead: u8, by: i8 },
        /// Now plus the lowest `bits` bits of the number.
        Term { bits: u8, of: u64 },
        End(u8),
        Any(u64),
    }
}

impl Tick {
    fn after(self, now: u64) -> u64 {
        match self {
            Self::After(by) => now.saturating_add(by.into()),
            Self::Later(by) => now.saturating_add(by.into()),
            Self::Before(by) => now.saturating_sub(by.into()),
            Self::Boundary { level, ahead, by } => {
                let unit = 1_u64 << (u32::from(level % 11) * 6);
                let ahead = unit.saturating_mul(u64::from(ahead % 3));
                let boundary = (now / unit * unit).saturating_add(ahead);
                boundary.saturating_add_signed(by.into())
            }
            Self::Term { bits, of } => now.saturating_add(of >> (bits % 64)),
            Self::End(before) => u64::MAX - u64::from(before),
            Self::Any(tick) => tick,
        }
    }
}

/// Performs the moves of the input, and panics if the wheel and the map differ.
pub fn run(input: Input) {
    let mut pair = Pair::starting_at(input.start.after(0));
    for step in input.moves {
        take(&mut pair, step);
    }
    pair.finish();
}

/// More entries find no more faults, and take long.
const ENTRIES_MAX: u32 = 2_000;

fn take(pair: &mut Pair, step: Move) {
    let now = pair.wheel().now();
    let inserted = pair.inserted();
    // Any entry that was ever inserted, so that stale keys are used too.
    let pick = |which: u16| u32::from(which).checked_rem(inserted);
    match step {
        Move::Insert(tick) => insert(pair, tick.after(now)),
        Move::InsertMany(tick, count) => {
            (0..count % 32).for_each(|_| insert(pair, tick.after(now)));
        }
        Move::Refile(which, tick) => {
            if let Some(id) = pick(which) {
                pair.refile(id, tick.after(now));
            }
        }
        Move::Remove(which) => {
            if let Some(id) = pick(which) {
                pair.remove(id);
            }
        }
        Move::RemoveMany(but) => {
            let but = u32::from(but % 16) + 2;
            (0..inserted).filter(|id| id % but != 0).for_each(|id| pair.remove(id));
        }
        Move::UseStale(which) => pair.check_stale(pick(which)),
        Move::Pop(to) => _ = pair.pop(to.after(now)),
        Move::PopSome(to, budget) => (0..budget % 16).for_each(|_| _ = pair.pop(to.after(now))),
        Move::PopAll(to) => _ = pair.pop_all(to.after(now)),
        Move::PopNext => _ = pair.wheel().next_due().map(|next| pair.pop(next)),
    }
}

fn insert(pair: &mut Pair, tick: u64) {
    if pair.inserted() < ENTRIES_MAX {
        pair.insert(tick);
    }
}
