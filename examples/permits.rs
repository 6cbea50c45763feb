//! Six jobs share two GPUs. One job hangs, its permit expires, and another job takes over its GPU.
//!
//! `cargo run --example permits`

use std::error::Error;
use std::thread;
use std::time::Duration;

use leasehold::Leases;
use leasehold::permits::FencedSlots;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Result<()> {
    let leases = Leases::new();
    let gpus = FencedSlots::new([Vec::new(), Vec::new()]); // The jobs that ran on each GPU.
    let permit =
        |job: u32, term| leases.holder(format!("job {job}"), term).permit("gpu", gpus.limit());

    let mut long = permit(0, Duration::from_secs(60)).wait()?;
    let hung = permit(1, Duration::from_millis(200)).wait()?;
    println!("job 0 works on GPU {}, and job 1 hangs on GPU {}", long.slot(), hung.slot());

    let run = |job| -> Result<()> {
        let mut permit = permit(job, Duration::from_secs(60)).wait()?;
        gpus.write(permit.renew()?, |jobs| jobs.push(job))?;
        println!("job {job} ran on GPU {}", permit.slot());
        Ok(())
    };
    thread::scope(|scope| {
        let jobs = [2, 3, 4, 5].map(|job| scope.spawn(move || run(job)));
        jobs.into_iter().try_for_each(|job| job.join().expect("jobs do not panic"))
    })?;

    let rejected = gpus.write(hung.token(), |jobs| jobs.push(1)).expect_err("it was replaced");
    println!("job 1 wakes up: {rejected}");
    gpus.write(long.renew()?, |jobs| jobs.push(0))?; // The oldest token is still good for its own GPU.
    assert_eq!(gpus.read(long.slot(), Vec::clone), [0]);
    assert_eq!(gpus.read(hung.slot(), Vec::len), 4);
    Ok(())
}
