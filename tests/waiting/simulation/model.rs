//! What the table promises about waiting, as plain data: a queue for each resource, and a list of requests.

use std::collections::VecDeque;

use leasehold::table::TryAcquireError;

use crate::support::stalls;

/// The state of a lease that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stand {
    Held,
    Closing,
    /// It was reported expired to a caller.
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The number of the grant. Later grants have larger numbers.
    pub(crate) grant: u64,
    pub(crate) holder: u64,
    pub(crate) deadline: u64,
    pub(crate) stand: Stand,
}

/// A request in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wish {
    /// The number of the future.
    pub(crate) future: usize,
    pub(crate) holder: u64,
    pub(crate) ticks: u64,
    pub(crate) since: u64,
    /// When it is skipped, if it has a roll call to answer.
    due: Option<u64>,
}

#[derive(Default, Debug)]
pub(crate) struct Resource {
    pub(crate) lease: Option<Lease>,
    pub(crate) queue: VecDeque<Wish>,
    /// When the queue has begun, called the roll or had an answer.
    active_at: u64,
}

/// Where a future is: in a queue, or with a result that it has not returned yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// In no queue.
    None,
    Waits(usize),
    Granted(usize, u64),
    Closed,
}

/// A future that wants a resource.
#[derive(Clone, Debug)]
pub(crate) struct Future {
    pub(crate) holder: u64,
    pub(crate) ticks: u64,
    pub(crate) key: usize,
    pub(crate) place: Place,
    /// The number of wake-ups that it must have had by now.
    pub(crate) wakes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Polled {
    Pending,
    Not(TryAcquireError),
    Granted(u64),
}

/// The result of a request that does not wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Granted(u64),
    /// Refused. The model knows the lease that is in the way.
    Held,
    Not(TryAcquireError),
}

#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) now: u64,
    retention: u64,
    max_capacity: Option<usize>,
    pub(crate) resources: Vec<Resource>,
    pub(crate) futures: Vec<Future>,
    pub(crate) closed: bool,
    pub(crate) grants: u64,
    pub(crate) waits: u64,
    pub(crate) hand_overs: u64,
}

impl Model {
    pub(crate) fn new(
        resources: usize,
        now: u64,
        retention: u64,
        max_capacity: Option<usize>,
    ) -> Self {
        let resources = (0..resources).map(|_| Resource::default()).collect();
        Self { now, retention, max_capacity, resources, ..Self::default() }
    }

    pub(crate) fn valid(&self, key: usize) -> Option<Lease> {
        let lease = self.resources[key].lease?;
        (lease.stand != Stand::Expired && self.now < lease.deadline).then_some(lease)
    }

    fn is(&self, key: usize, grant: u64) -> bool {
        self.resources[key].lease.is_some_and(|lease| lease.grant == grant)
    }

    fn grant(&mut self, key: usize, holder: u64, ticks: u64) -> u64 {
        self.grants += 1;
        let (grant, deadline) = (self.grants, self.now + ticks);
        self.resources[key].lease = Some(Lease { grant, holder, deadline, stand: Stand::Held });
        grant
    }

    /// Ends the lease. The first waiter that is not stalled is granted the next one, and woken. The others are not woken.
    fn end(&mut self, key: usize) {
        self.resources[key].lease = None;
        while let Some(first) = self.resources[key].queue.pop_front() {
            let Some(offer) = stalls::offer(first.due, self.now, first.ticks) else {
                self.futures[first.future].place = Place::None;
                continue;
            };
            let grant = self.grant(key, first.holder, offer);
            self.hand_overs += 1;
            let future = &mut self.futures[first.future];
            future.place = Place::Granted(key, grant);
            future.wakes += u64::from(first.due.is_none());
            return;
        }
    }

    /// Ends a lease that has expired. If its future has not returned it, all waiters are called first.
    fn expire(&mut self, key: usize) {
        let Resource { lease, queue, active_at } = &mut self.resources[key];
        let place = lease.map(|lease| Place::Granted(key, lease.grant));
        let heir = self.futures.iter().find(|future| Some(future.place) == place);
        if heir.is_some_and(|heir| stalls::may_call_roll(*active_at, self.now, heir.ticks)) {
            *active_at = self.now;
            for wish in queue {
                self.futures[wish.future].wakes += u64::from(wish.due.is_none());
                wish.due = stalls::due(wish.due, self.now, wish.ticks);
            }
        }
        self.end(key);
    }

    /// Returns the error for a request that needs a new slot, if there is no room: resources with a lease take up room.
    pub(crate) fn ask_for_another(&self) -> Result<(), TryAcquireError> {
        let held = self.resources.iter().filter(|resource| resource.lease.is_some()).count();
        match self.max_capacity {
            _ if self.closed => Err(TryAcquireError::Closed),
            Some(max_capacity) if held >= max_capacity => {
                Err(TryAcquireError::Full { max_capacity })
            }
            _ => Ok(()),
        }
    }

    /// Requests a resource without waiting.
    pub(crate) fn ask(&mut self, key: usize, holder: u64, ticks: u64) -> Asked {
        if self.closed {
            return Asked::Not(TryAcquireError::Closed);
        }
        loop {
            let Resource { lease, queue, .. } = &self.resources[key];
            match lease {
                Some(lease) if self.now > lease.deadline && !queue.is_empty() => self.expire(key),
                Some(lease) if self.now <= lease.deadline => return Asked::Held,
                Some(_) => return Asked::Granted(self.grant(key, holder, ticks)),
                None => {
                    let room = self.ask_for_another();
                    return room.map_or_else(Asked::Not, |()| {
                        Asked::Granted(self.grant(key, holder, ticks))
                    });
                }
            }
        }
    }

    /// Requests a resource that the holder may have already. Requests that wait for it keep their places.
    pub(crate) fn reacquire(&mut self, key: usize, holder: u64, ticks: u64) -> Asked {
        let asked = self.ask(key, holder, ticks);
        let lease = self.resources[key].lease.filter(|lease| lease.holder == holder);
        match lease {
            Some(lease)
                if asked == Asked::Held
                    && (lease.stand != Stand::Closing || self.valid(key).is_none()) =>
            {
                Asked::Granted(self.grant(key, holder, ticks))
            }
            _ => asked,
        }
    }

    /// Returns whether the lease is valid. If it was once reported expired, it stays so.
    pub(crate) fn check(&mut self, key: usize, grant: u64) -> bool {
        if !self.is(key, grant) {
            return false;
        }
        if self.valid(key).is_none() {
            self.resources[key].lease.as_mut().unwrap().stand = Stand::Expired;
            return false;
        }
        true
    }

    pub(crate) fn renew(&mut self, key: usize, grant: u64, ticks: u64) -> bool {
        let until = self.now + ticks;
        let valid = self.check(key, grant);
        match &mut self.resources[key].lease {
            Some(lease) if valid && lease.stand == Stand::Held => {
                lease.deadline = lease.deadline.max(until);
                true
            }
            _ => false,
        }
    }

    /// Returns whether the lease could be released. `None` means that the table may have forgotten it long after its
    /// end.
    pub(crate) fn release(&mut self, key: usize, grant: u64) -> Option<bool> {
        let Some(lease) = self.resources[key].lease.filter(|lease| lease.grant == grant) else {
            return Some(false);
        };
        let forgotten = self.now > lease.deadline + self.retention;
        let waited = !self.resources[key].queue.is_empty();
        self.end(key);
        (waited || !forgotten).then_some(lease.stand != Stand::Expired)
    }

    /// Revokes the lease, with a grace or at once.
    pub(crate) fn revoke(&mut self, key: usize, grace: Option<u64>) -> bool {
        // Like a check, it makes an expiry final.
        if !self.resources[key].lease.is_some_and(|lease| self.check(key, lease.grant)) {
            return false;
        }
        match grace {
            None => self.end(key),
            Some(grace) => {
                let lease = self.resources[key].lease.as_mut().unwrap();
                lease.deadline = lease.deadline.min(self.now + grace);
                lease.stand = Stand::Closing;
            }
        }
        true
    }

    pub(crate) fn sweep(&mut self) {
        for key in 0..self.resources.len() {
            if self.resources[key].lease.is_some_and(|lease| self.now > lease.deadline) {
                self.expire(key);
            }
        }
    }

    pub(crate) fn close(&mut self) {
        self.closed = true;
        for resource in &mut self.resources {
            for wish in resource.queue.drain(..) {
                let future = &mut self.futures[wish.future];
                future.place = Place::Closed;
                future.wakes += u64::from(wish.due.is_none());
            }
        }
    }

    // ---- futures -------------------------------------------------------------------------------

    pub(crate) fn start(&mut self, holder: u64, ticks: u64, key: usize) -> usize {
        self.futures.push(Future { holder, ticks, key, place: Place::None, wakes: 0 });
        self.futures.len() - 1
    }

    /// Removes a future from its queue. If it was granted a lease, that goes to the next waiter.
    pub(crate) fn drop_future(&mut self, n: usize) {
        match std::mem::replace(&mut self.futures[n].place, Place::None) {
            Place::None | Place::Closed => {}
            Place::Waits(key) => self.resources[key].queue.retain(|wish| wish.future != n),
            Place::Granted(key, grant) => _ = self.release(key, grant),
        }
    }

    pub(crate) fn poll(&mut self, n: usize) -> Polled {
        loop {
            let Future { holder, ticks, key, place, .. } = self.futures[n];
            match place {
                Place::Waits(key) => {
                    let Resource { queue, active_at, .. } = &mut self.resources[key];
                    let wish = queue.iter_mut().find(|wish| wish.future == n).unwrap();
                    if wish.due.take().is_some() {
                        *active_at = self.now.max(*active_at);
                    }
                    return Polled::Pending;
                }
                Place::Closed => {
                    self.futures[n].place = Place::None;
                    return Polled::Not(TryAcquireError::Closed);
                }
                Place::Granted(key, grant) => {
                    self.futures[n].place = Place::None;
                    if self.check(key, grant) {
                        return Polled::Granted(grant);
                    }
                    // The lease is over already, so it is released.
                    self.release(key, grant);
                }
                Place::None => match self.ask(key, holder, ticks) {
                    Asked::Granted(grant) => return Polled::Granted(grant),
                    Asked::Held => {
                        self.waits += 1;
                        let wish = Wish { future: n, holder, ticks, since: self.now, due: None };
                        let resource = &mut self.resources[key];
                        if resource.queue.is_empty() {
                            resource.active_at = self.now;
                        }
                        resource.queue.push_back(wish);
                        self.futures[n].place = Place::Waits(key);
                        return Polled::Pending;
                    }
                    Asked::Not(error) => return Polled::Not(error),
                },
            }
        }
    }
}
