//! Tests of `on_demand.rs`: with the chat's rooms, and with an actor that does what a test says.

mod calls;
mod chat;
mod preempted;
mod puppet;
mod shutdown;
mod simulation;
mod threads;
