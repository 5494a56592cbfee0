//! The filter that keeps new requests from a standby's Asterisk: a shared library, which the leash has Asterisk preload.
//!
//! [`request`] decides what becomes of a datagram, and [`calls`] stands in for the two functions by which Asterisk gets its requests.
//! `build.rs` compiles it without the standard library. As a test of the guard it has that, and exports nothing.

#![cfg_attr(not(test), no_std)]

mod calls;
pub mod contract;
mod request;

#[cfg(not(test))]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    unsafe extern "C" {
        safe fn abort() -> !;
    }
    abort()
}
