//! Two readers share a price. One hangs, a writer proceeds once it has expired, and the late reader finds out.
//!
//! `cargo run --example shared`

use std::error::Error;
use std::time::Duration;

use leasehold::{Fenced, RwLeases};

fn main() -> Result<(), Box<dyn Error>> {
    let leases = RwLeases::new();
    let price = Fenced::new(10);
    let [shop, admin] = ["shop", "admin"].map(|name| leases.holder(name, Duration::from_secs(60)));

    let hung = leases.holder("report", Duration::from_millis(200)).shared("price").wait()?;
    let mut reader = shop.shared("price").wait()?;
    println!(
        "the shop reads {}, while the report hangs",
        price.read_shared(reader.renew()?, |price| *price)?
    );
    assert!(admin.exclusive("price").if_free().wait().is_err());
    reader.release()?;

    let mut writer = admin.exclusive("price").wait()?; // Waits until the hung reader expires.
    assert!(hung.check().is_err());
    price.write(writer.renew()?, |price| *price = 12)?;
    writer.release()?;
    println!("the report's lease has expired, and the admin writes 12");

    let late = price.read_shared(hung.token(), |price| *price).expect_err("a writer came between");
    println!("the report wakes up: {late}");
    let mut reader = shop.shared("price").wait()?;
    assert_eq!(price.read_shared(reader.renew()?, |price| *price)?, 12);
    Ok(())
}
