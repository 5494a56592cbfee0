//! The fetcher's end of a stream of parts.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{PeerStream, PeerStreamError};
use pbx_support::clock::now;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::download::{Download, Part};
use super::window::{Sent, Window};
use crate::engine::streams::{IO_TIMEOUT, encode};
use crate::folders::delta::CHUNK_BYTES;
use crate::folders::fetcher::Source;
use crate::rules::Key;

const MAX_ANSWER_BYTES: usize = 2 * CHUNK_BYTES;

struct Session<'a> {
    source: &'a mut Source,
    window: Window,
    downloads: BTreeMap<Key, Download>,
    /// In the order of the requests.
    under_way: VecDeque<(Key, Part, Sent)>,
}

/// Fetches what `source` is given, until the stream ends.
pub async fn run(
    source: &mut Source,
    stream: PeerStream,
    round_trip: Duration,
) -> Result<(), PeerStreamError> {
    // Reading never waits for writing, or both ends could wait for each other. The window bounds the requests.
    let ((reader, mut writer), (requests, mut unsent)) = (
        tokio::io::split(stream),
        mpsc::unbounded_channel::<Vec<u8>>(),
    );
    let mut sending = pin!(async move {
        while let Some(request) = unsent.recv().await {
            write_message(&mut writer, &request).await?;
        }
        Ok(())
    });
    let mut answers = pin!(futures::stream::unfold(reader, |mut reader| async move {
        Some((
            read_message(&mut reader, MAX_ANSWER_BYTES)
                .await
                .transpose()?,
            reader,
        ))
    }));
    let mut session = Session {
        source,
        window: Window::new(round_trip),
        downloads: BTreeMap::new(),
        under_way: VecDeque::new(),
    };
    loop {
        let pause = session.window.pause(now());
        let may_ask = pause.is_some() && session.source.queue.first().is_some();
        let pause = session
            .source
            .limiter
            .pause_after(now(), 0)
            .max(pause.unwrap_or_default());
        let waited = session
            .under_way
            .front()
            .map(|(.., sent)| now().since(sent.at));
        tokio::select! {
            result = &mut sending => return result,
            () = session.source.receive() => {}
            answer = answers.next() => match answer.zip(session.under_way.pop_front()) {
                Some((answer, asked)) => session.on_answer(asked, &answer?),
                None => return Ok(()),
            },
            () = wait(pause), if may_ask => drop(session.next_request().map(|request| requests.send(request))),
            () = sleep(IO_TIMEOUT.saturating_sub(waited.unwrap_or_default())), if waited.is_some() => {
                return Err(PeerStreamError::Timeout(IO_TIMEOUT));
            }
        }
        // Only then does the runtime learn of new answers, whose delay the window measures.
        tokio::task::yield_now().await;
    }
}

/// A sleep of no time would take a millisecond.
async fn wait(pause: Duration) {
    if !pause.is_zero() {
        sleep(pause).await;
    }
}

impl Session<'_> {
    fn next_request(&mut self) -> Option<Vec<u8>> {
        let Source {
            queue,
            fetches,
            limiter,
            ..
        } = &mut *self.source;
        let (priority, key) = queue.first()?;
        let (_, fetch) = &fetches[&key];
        let download = self
            .downloads
            .entry(key.clone())
            .or_insert_with(|| Download::new(fetch));
        let next = download.next_request(fetch, self.window.part_bytes());
        if !download.has_unasked() {
            queue.remove(priority, &key);
        }
        let (part, request) = next?;
        let request = encode(&request);
        let bytes = part.cost() + request.len() as u64;
        queue.charge(priority, bytes);
        limiter.pause_after(now(), bytes);
        self.under_way
            .push_back((key, part, self.window.on_request(now(), bytes)));
        Some(request)
    }

    fn on_answer(&mut self, (key, part, sent): (Key, Part, Sent), answer: &[u8]) {
        let bytes = answer.len() as u64;
        self.window.on_answer(now(), &sent, bytes);
        self.source
            .limiter
            .refund(part.cost().saturating_sub(bytes));
        let (priority, fetch) = &self.source.fetches[&key];
        let download = self
            .downloads
            .get_mut(&key)
            .expect("a download ends with its last answer");
        if let Some(outcome) = download.on_answer(fetch, &part, answer) {
            self.downloads.remove(&key);
            self.source.finish(&key, outcome);
        } else if download.has_unasked() {
            self.source.queue.insert(*priority, key);
        }
    }
}
