//! Counts the lines of all files below a directory, in the threads of a rayon pool.
//!
//! ```sh
//! cargo run --release -p demos --bin files -- src
//! ```
//!
//! A file that cannot be read is tried three times, and then listed. It keeps no thread from the other files.

use leasehold::claims::{Claim, Claims};
use rayon::iter::{ParallelBridge, ParallelIterator};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Adds all files below a directory to the queue.
fn find_files(directory: &Path, files: &Claims<PathBuf, ()>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            find_files(&entry.path(), files)?;
        } else {
            files.push(entry.path(), ()).expect("each path comes once");
        }
    }
    Ok(())
}

fn count_lines(file: &mut Claim<PathBuf, ()>) -> Result<usize, Box<dyn std::error::Error>> {
    let mut content = File::open(file.key())?;
    let (mut part, mut lines) = (vec![0; 1 << 16], 0);
    loop {
        file.renew()?; // A disk that hangs for a term costs the claim, and another thread tries.
        match content.read(&mut part)? {
            0 => return Ok(lines),
            length => lines += part[..length].iter().filter(|byte| **byte == b'\n').count(),
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args().nth(1).unwrap_or(".".into());
    let files = Claims::default().max_attempts(3);
    find_files(Path::new(&directory), &files)?;
    files.close(); // There will be no more.

    let me = files.worker("lines", Duration::from_secs(10));
    // Each thread of the pool takes the next file when it is free.
    let claims = std::iter::from_fn(|| me.next().wait().ok()).par_bridge();
    let lines: usize = claims
        .filter_map(|mut file| match count_lines(&mut file) {
            Ok(lines) => file.finish().is_ok().then_some(lines),
            Err(error) => {
                // If the claim was lost, another thread has the file.
                let _ = file.retry_in(Duration::from_millis(100), error);
                None
            }
        })
        .sum();

    println!("{lines} lines");
    for file in files.buried() {
        println!("{}: {}", file.key.display(), file.last_error.unwrap_or_default());
    }
    Ok(())
}
