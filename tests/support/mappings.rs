//! Reads the mappings of this process.

use std::fs;
use std::ops::Range;

/// Returns the size of the mappings that have one of the `VmFlags` of `proc_pid_smaps(5)`. Returns `None` if the system
/// has no huge pages.
pub fn bytes_with_flag(wanted: &str) -> Option<usize> {
    if !cfg!(target_os = "linux") || !fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap() {
        return None;
    }
    Some(mappings_with_flag(wanted).iter().map(Range::len).sum())
}

/// Returns the addresses of the mappings that have a flag.
pub fn mappings_with_flag(wanted: &str) -> Vec<Range<usize>> {
    let maps =
        fs::read_to_string("/proc/self/smaps").expect("a system with huge pages has this file");
    assert!(maps.contains("VmFlags:"), "/proc/self/smaps has no flags");
    let address = |hex| usize::from_str_radix(hex, 16).unwrap();
    let mut mapping = 0..0;
    let mut found = Vec::new();
    for line in maps.lines() {
        let mut words = line.split_whitespace();
        let first = words.next().unwrap();
        if let Some((start, end)) = first.split_once('-') {
            mapping = address(start)..address(end);
        } else if first == "VmFlags:" && words.any(|flag| flag == wanted) {
            found.push(mapping.clone());
        }
    }
    found
}
