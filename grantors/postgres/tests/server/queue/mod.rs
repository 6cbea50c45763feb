//! The job queue as its users see it.

mod backlog;
mod batches;
mod blocked;
mod crashes;
mod dead_letters;
mod delivery;
mod dropped;
mod in_process;
mod loops;
mod order;
mod outages;
mod payloads;
mod postgres;
mod program;
mod removals;
mod repeats;
mod reports;
mod secrets;
mod serializable;
mod single;
mod stored;
mod transactions;
