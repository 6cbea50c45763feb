//! Three processes share six jobs. Meanwhile processes are suspended and cut off, messages are lost, and the service that
//! grants their leases does not answer. Each step of each job is done once all the same.
//!
//! `cargo run --release --example failover -- 7` does so with other faults. The time is that of a test: a minute takes
//! about a millisecond, and a number leads to the same story each time. `work` and `finish` are as in a real program.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::mem::replace;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::faults::Trouble;
use leasehold::{Cause, Ends, Fenced, Holder, Lease};

const SECOND: Duration = Duration::from_secs(1);
/// If a step takes longer than this, another worker takes over.
const TERM: Duration = Duration::from_secs(6);
/// If a process sends nothing for this long, the service grants its leases to others.
const PROMISE: Duration = Duration::from_secs(10);

const JOBS: usize = 6;
const STEPS: u64 = 12;
/// How many other runs there are, without a story.
const OTHERS: u64 = 500;

// ---- the workers -------------------------------------------------------------------------------------------

/// Works on jobs that no other worker has, until all are done.
async fn work(me: Holder<usize>, farm: &Farm) {
    while farm.jobs.iter().any(|job| !job.read(Job::is_done)) {
        for (number, job) in farm.jobs.iter().enumerate() {
            if job.read(Job::is_done) {
                continue;
            }
            // If another worker has it, or the service does not answer, this one tries the next job.
            let Ok(mut lease) = me.acquire(number).if_free().await else { continue };
            farm.count(|it| it.leases += 1);
            if let Err(error) = finish(&me, &mut lease, job, farm).await {
                farm.print(&format!("{} leaves job {number}: {error}", me.name()));
            }
        }
        farm.pass_a_second().await;
    }
}

async fn finish(
    me: &Holder<usize>,
    lease: &mut Lease<usize>,
    job: &Fenced<Job>,
    farm: &Farm,
) -> Result<(), Box<dyn Error>> {
    // From its first write on, the job refuses the writes of former holders.
    let former = job.write(lease.renew()?, Job::begin)?;
    if former.is_some_and(|done| done < STEPS) {
        farm.count(|it| it.taken_over += 1);
        farm.print(&format!("{} takes job {} over", me.name(), lease.key()));
    }
    let mut done = former.unwrap_or(0);
    while done < STEPS {
        let token = lease.renew()?; // Before each step: another term, or stop.
        farm.pass_a_second().await; // The step. If the process is suspended here, it does not notice.
        let written = job.write(token, |job| job.steps.push(done));
        farm.count(|it| *(if written.is_ok() { &mut it.accepted } else { &mut it.refused }) += 1);
        written?;
        done += 1;
    }
    Ok(())
}

/// What the leases protect. In a real program this is a file, a table or another service.
#[derive(Default)]
struct Job {
    is_begun: bool,
    /// The numbers of the steps that were written.
    steps: Vec<u64>,
}

impl Job {
    /// Returns how many steps are done, if another worker has begun the job.
    fn begin(&mut self) -> Option<u64> {
        let is_begun = replace(&mut self.is_begun, true);
        is_begun.then_some(self.steps.len() as u64)
    }

    fn is_done(&self) -> bool {
        self.steps.len() as u64 >= STEPS
    }
}

// ---- the story ---------------------------------------------------------------------------------------------

/// The jobs, the time, and what is counted.
#[derive(Default)]
struct Farm {
    jobs: [Fenced<Job>; JOBS],
    seconds: Cell<u64>,
    figures: RefCell<Figures>,
    is_quiet: bool,
}

#[derive(Default)]
struct Figures {
    runs: u64,
    leases: u64,
    taken_over: u64,
    /// Steps that the jobs took, and those that they refused.
    accepted: u64,
    refused: u64,
    /// How the leases ended.
    ends: BTreeMap<String, u64>,
}

impl Farm {
    async fn pass_a_second(&self) {
        let until = self.seconds.get() + 1;
        poll_fn(|_| if self.seconds.get() < until { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    fn count(&self, change: impl FnOnce(&mut Figures)) {
        change(&mut self.figures.borrow_mut());
    }

    fn print(&self, line: &str) {
        if !self.is_quiet {
            println!("{:>4} s  {line}", self.seconds.get());
        }
    }
}

/// A process with one worker.
struct Node<'a> {
    name: &'static str,
    process: Process<usize>,
    ends: Ends<usize>,
    /// The worker. `None`: it has returned.
    task: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
    is_suspended: bool,
    /// When its fault is over.
    troubled_until: Option<u64>,
}

impl<'a> Node<'a> {
    fn start(name: &'static str, process: Process<usize>, farm: &'a Farm) -> Self {
        let ends = process.leases().ends();
        let task = Box::pin(work(process.leases().holder(name, TERM), farm));
        Self { name, process, ends, task: Some(task), is_suspended: false, troubled_until: None }
    }

    /// Begins a fault, or ends the one that is over.
    fn disturb(&mut self, now: u64, dice: &mut fastrand::Rng, farm: &Farm) {
        let faults = self.process.faults();
        let what = match (self.troubled_until, dice.u64(..45)) {
            (Some(until), _) if until > now => return,
            (Some(_), _) => {
                faults.set(Trouble::none());
                self.process.resume();
                (self.is_suspended, self.troubled_until) = (false, None);
                return farm.print(&format!("{} is well again", self.name));
            }
            (None, 0) => {
                self.process.pause();
                self.is_suspended = true;
                "is suspended"
            }
            (None, 1) => {
                faults.set(Trouble::blocked());
                "is cut off"
            }
            (None, 2) => {
                faults.set(Trouble::none().delay(SECOND).lose_requests(30).lose_answers(30));
                "loses messages"
            }
            (None, _) => return,
        };
        self.troubled_until = Some(now + dice.u64(5..25));
        farm.print(&format!("{} {what}", self.name));
    }

    /// Has the worker go on, as a runtime does, unless its process is suspended.
    fn run(&mut self) {
        let mut cx = Context::from_waker(Waker::noop());
        let task = self.task.as_mut().filter(|_| !self.is_suspended);
        if task.is_some_and(|task| task.as_mut().poll(&mut cx).is_ready()) {
            self.task = None;
        }
    }
}

/// Has the workers do all jobs, and returns what was counted.
fn run(seed: u64, is_quiet: bool) -> Result<Figures, Box<dyn Error>> {
    let farm = Farm { is_quiet, ..Farm::default() };
    let (cluster, mut dice) =
        (Cluster::new(Timing::new(PROMISE)?, seed), fastrand::Rng::with_seed(seed));
    let mut nodes = ["ann", "bob", "eve"].map(|name| Node::start(name, cluster.process(), &farm));
    while nodes.iter().any(|node| node.task.is_some()) {
        let now = farm.seconds.get();
        let outage = match now % 40 {
            20 => Some((Trouble::blocked(), "the service does not answer")),
            26 => Some((Trouble::none(), "the service answers again")),
            _ => None,
        };
        if let Some((trouble, what)) = outage {
            farm.print(what);
            nodes.iter().for_each(|node| node.process.faults().set(trouble));
        }
        for node in &mut nodes {
            node.disturb(now, &mut dice, &farm);
            node.run();
        }
        cluster.pass(SECOND);
        farm.seconds.set(now + 1);
    }
    farm.print("all jobs are done");
    for node in &mut nodes {
        while let Some(end) = node.ends.try_recv() {
            farm.count(|figures| *figures.ends.entry(end.cause.to_string()).or_default() += 1);
        }
    }
    drop(nodes);
    let Farm { jobs, figures, .. } = farm;
    let mut figures = figures.into_inner();
    figures.runs = 1;
    figures.check()?;
    for job in jobs {
        let steps = job.into_inner().steps;
        if !steps.iter().copied().eq(0..STEPS) {
            return Err(format!("a job has the steps {steps:?}").into());
        }
    }
    Ok(figures)
}

impl Figures {
    /// Fails if the figures do not add up.
    fn check(&self) -> Result<(), String> {
        let jobs = self.runs * JOBS as u64;
        let ended: u64 = self.ends.values().sum();
        let lost = ended - self.ends.get(&Cause::Released.to_string()).unwrap_or(&0);
        let checks = [
            ("each step of each job is written once", self.accepted == jobs * STEPS),
            ("each lease has ended once", self.leases == ended),
            ("each take-over follows a lost lease", self.taken_over <= lost),
        ];
        match checks.iter().find(|(_, holds)| !holds) {
            Some((rule, _)) => {
                println!("{self}");
                Err(format!("it is not true that {rule}"))
            }
            None => Ok(()),
        }
    }

    fn add(&mut self, other: Self) {
        self.runs += other.runs;
        self.leases += other.leases;
        self.taken_over += other.taken_over;
        self.accepted += other.accepted;
        self.refused += other.refused;
        for (cause, count) in other.ends {
            *self.ends.entry(cause).or_default() += count;
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:>8} steps were written", self.accepted + self.refused)?;
        writeln!(
            f,
            "{:>12} accepted: each step of {} jobs once",
            self.accepted,
            self.runs * JOBS as u64
        )?;
        writeln!(f, "{:>12} refused, as another worker had taken the job over", self.refused)?;
        writeln!(
            f,
            "{:>8} leases were granted, {} of them to take a job over",
            self.leases, self.taken_over
        )?;
        for (cause, count) in &self.ends {
            writeln!(f, "{count:>12} ended, as {cause}")?;
        }
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let seed = std::env::args().nth(1).map_or(Ok(1), |seed| seed.parse())?;
    println!("\n{}", run(seed, false)?);

    let mut all = Figures::default();
    for other in 0..OTHERS {
        let seed = seed.wrapping_add(1 + other);
        all.add(run(seed, true).map_err(|error| format!("with the number {seed}: {error}"))?);
    }
    println!("With {OTHERS} other numbers, and so with other faults:\n\n{all}");
    Ok(())
}
