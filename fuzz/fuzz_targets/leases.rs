#![no_main]

libfuzzer_sys::fuzz_target!(|input: leasehold_fuzz::leases::Input| {
    leasehold_fuzz::leases::run(&input);
});
