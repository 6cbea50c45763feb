//! Errors, and small parts that know no request.

pub(super) mod deadline;
pub(super) mod end_event;
pub(super) mod ends;
pub(super) mod error;
pub(super) mod flags;
pub(super) mod name;
pub(super) mod outboxes;
pub(super) mod recordings;
pub(super) mod renewal_plan;
pub(super) mod reply;
pub(super) mod role;
pub(super) mod shutdown;
