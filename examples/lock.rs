//! Three tasks try to pay one invoice. The payment is slow, and nothing can take it back, so the lock must not expire.
//! It is sent once, and the lock reports who is stuck meanwhile.

use std::sync::Mutex;
use std::time::Duration;

use leasehold::KeyedLock;
use leasehold::lock::Report;
use tokio::sync::Notify;

static INVOICES: KeyedLock<u64> =
    KeyedLock::new().warn_after(Duration::from_millis(200)).on_report(alert);

static PAID: Mutex<Vec<u64>> = Mutex::new(Vec::new());
static REPORTS: Mutex<Vec<Report<u64>>> = Mutex::new(Vec::new());
/// The bank responds only after an operator has been alerted.
static BANK: Notify = Notify::const_new();

fn alert(report: &Report<u64>) {
    println!("{report}");
    REPORTS.lock().unwrap().push(report.clone());
    BANK.notify_one();
}

async fn pay(invoice: u64) {
    let _guard = INVOICES.lock(invoice).await; // In a thread: `.wait()`
    if !PAID.lock().unwrap().contains(&invoice) {
        BANK.notified().await;
        PAID.lock().unwrap().push(invoice);
    }
}

#[tokio::main]
async fn main() {
    tokio::join!(pay(42), pay(42), pay(42));

    assert_eq!(*PAID.lock().unwrap(), [42]);
    let stuck = REPORTS.lock().unwrap()[0].clone();
    assert_eq!((stuck.key, stuck.site.file(), stuck.is_released), (42, file!(), false));
    assert!(INVOICES.is_empty());
    println!("invoice 42 was paid once");
}
