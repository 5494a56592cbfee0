//! What a panic does to a program with several threads or tasks.

/// Lets any panic end the process, as a release build does by itself. Demo and tests run unoptimised programs, in which a panic would
/// end only its task, and the rest would go on unaware.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}
