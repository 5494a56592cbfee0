//! A link with a delay and a budget of bytes, for the contents that node 1 fetches from node 0.

use std::sync::Arc;
use std::time::Duration;

use pbx_support::watch::Latest as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use super::pair::Pair;

pub const UNLIMITED: usize = 1 << 30;

/// Relays the streams that are opened to node 0 from now on: not that of the index, but that of contents unless something was fetched already. Each byte
/// of its answers takes a permit.
pub async fn relay(pair: &Pair, round_trip: Duration, bytes: usize) -> Arc<Semaphore> {
    pair.sync_from(0).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (target, budget) = (
        pair.addresses.latest()[0][0],
        Arc::new(Semaphore::new(bytes)),
    );
    pair.addresses
        .send_modify(|all| all[0] = vec![listener.local_addr().unwrap()]);
    let shared = Arc::clone(&budget);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            if let Ok(far) = TcpStream::connect(target).await {
                tokio::spawn(forward(near, far, round_trip, Arc::clone(&shared)));
            }
        }
    });
    budget
}

async fn forward(mut near: TcpStream, mut far: TcpStream, delay: Duration, budget: Arc<Semaphore>) {
    near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
    let ((mut from_near, mut to_near), (mut from_far, mut to_far)) = (near.split(), far.split());
    let (delayed, mut due) = mpsc::unbounded_channel();
    let read = async {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(length @ 1..) = from_far.read(&mut buffer).await {
            let _ = delayed.send((Instant::now() + delay, buffer[..length].to_vec()));
        }
    };
    let write = async {
        while let Some((at, bytes)) = due.recv().await {
            sleep_until(at).await;
            budget
                .acquire_many(bytes.len() as u32)
                .await
                .unwrap()
                .forget();
            let _ = to_near.write_all(&bytes).await;
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
        _ = tokio::io::copy(&mut from_near, &mut to_far) => {}
    }
}
