//! The guarantees that a history is checked against.

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Rule {
    /// A message begins at most once, and in an instance of its key.
    AtMostOnce,
    /// Messages begin in the order of their arrival, and a stop overtakes none.
    InOrder,
    /// No instance commits after its successor has started, or after a shutdown.
    OneWriter,
    /// Each call and each stop ends, and all actors stop once the load has ended.
    Ends,
    /// A reply is that of its message, which has committed. A message that was rejected or withdrawn never begins.
    Effect,
    /// An error or a drop has the reason that it names.
    Reason,
    /// An accepted one-way message either begins, or is reported as dropped with its key.
    Accounted,
    /// A timer runs only if it is set and due, waits for at most one message, and keeps its instance running.
    Timer,
    /// Nothing is late: no timer, message, retry or report.
    OnTime,
    /// A successor starts only after its backoff, or its wait for the timer, unless something ends that.
    Backoff,
    /// A distributed set accepts a one-way message only if its instance runs here, and is not about to stop.
    Local,
    /// A shutdown keeps its schedule, starts no key without a message, and returns what was lost during it.
    Shutdown,
    /// A message begins within its `max_wait`, and is not rejected before.
    MaxWait,
    /// An instance runs no step after a fault or `on_stop`. It fails only for a reason, and each failure is reported.
    Lifecycle,
    /// At most `max_actors` instances run.
    Limit,
    /// The metrics agree with the events.
    Stats,
    /// Nothing remains.
    NoLeak,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) detail: String,
}

pub(super) type Verdict = Result<(), Violation>;

/// Returns a violation of a rule unless a condition holds.
macro_rules! require {
    ($rule:ident, $holds:expr, $($detail:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(Violation { rule: Rule::$rule, detail: format!($($detail)+) });
        }
    };
}
pub(super) use require;
