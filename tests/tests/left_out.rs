//! Tells the user of a plain `cargo test` what that has left out. It is no test.

fn main() {
    // `cargo xtask test` sets the feature, and asks each program for a list of its tests.
    if !cfg!(feature = "e2e") && !std::env::args().any(|it| it == "--list") {
        println!(
            "`cargo test` leaves out the end-to-end tests with Asterisk and Kubernetes, and the tests that are listed as ignored.\n\
             `cargo xtask test` runs all of them, as root on Debian."
        );
    }
}
