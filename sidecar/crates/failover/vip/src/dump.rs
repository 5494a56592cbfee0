//! Lists of the kernel, by rtnetlink.

use std::time::Duration;

use futures::{Stream, TryStreamExt as _};
use rtnetlink::Error;
use rustix::io::Errno;

const ATTEMPTS: u32 = 100;
const PAUSE: Duration = Duration::from_millis(1);

/// The whole answer to `request`. It is repeated if the list changed meanwhile, as on a machine that starts pods, or if the socket served another dump.
pub(crate) async fn whole<T, S>(request: impl Fn() -> S) -> Result<Vec<T>, Error>
where
    S: Stream<Item = Result<T, Error>>,
{
    for _ in 1..ATTEMPTS {
        match request().try_collect().await {
            Err(Error::IncompleteDump) => {}
            Err(Error::NetlinkError(answer)) if answer.code == -Errno::BUSY.raw_os_error() => {}
            listed => return listed,
        }
        tokio::time::sleep(PAUSE).await;
    }
    request().try_collect().await
}
