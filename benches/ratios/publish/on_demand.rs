//! The published tables of `leasehold-actors`.

use super::results::Field::{Baseline, BaselineBytes, Ours, OursBytes, Ratio};
use super::{Column, Table};

/// All peers' cells have the same time and size for our side.
pub(super) const OURS: Table = Table {
    name: "on_demand",
    heading: "A call and its reply",
    columns: &[
        Column { heading: "1,000 actors, one thread", fills: &["1000_t1"], field: Ours },
        Column { heading: "Two threads", fills: &["1000_t2"], field: Ours },
        Column { heading: "30,000 actors, one thread", fills: &["30000_t1"], field: Ours },
        Column { heading: "Two threads", fills: &["30000_t2"], field: Ours },
        Column { heading: "Bytes per idle actor", fills: &["bytes"], field: OursBytes },
    ],
    rows: &[("`leasehold-actors`", "on_demand_*/kameo")],
};

pub(super) const PEERS: Table = Table {
    name: "on_demand_peers",
    heading: "Our ratio to",
    columns: &[
        Column { heading: "1,000 actors, one thread", fills: &["1000_t1"], field: Ratio },
        Column { heading: "Two threads", fills: &["1000_t2"], field: Ratio },
        Column { heading: "30,000 actors, one thread", fills: &["30000_t1"], field: Ratio },
        Column { heading: "Two threads", fills: &["30000_t2"], field: Ratio },
        Column { heading: "Its bytes per idle actor", fills: &["bytes"], field: BaselineBytes },
    ],
    rows: &[
        ("kameo", "on_demand_*/kameo"),
        ("ractor", "on_demand_*/ractor"),
        ("actix", "on_demand_*/actix"),
        ("`senders`", "on_demand_*/senders"),
        ("`bare`", "on_demand_*/bare"),
    ],
};

pub(super) const SCALING: Table = Table {
    name: "on_demand_scaling",
    heading: "One thread",
    columns: &[
        Column { heading: "1,000 actors", fills: &[], field: Baseline },
        Column { heading: "100,000 actors", fills: &[], field: Ours },
        Column { heading: "Ratio", fills: &[], field: Ratio },
    ],
    rows: &[
        ("A call to one of the first 1,000", "on_demand_call/small"),
        ("A call to a new key, which evicts an actor", "on_demand_eviction/small"),
    ],
};
