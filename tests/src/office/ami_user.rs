//! The office's AMI client. It sets and overwrites keys, deletes old keys and messages, and connects again after an error.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use pbx_testkit::ami_client::{AmiEndpoint, Client};

use super::data::{Inventory, Item, Kind, Write};
use super::setup::{AMI_PORT, AMI_USER};
use crate::clock::now_ms;
use crate::netns::{Host, run_in};

const PAUSE: Duration = Duration::from_millis(150);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Of this many actions one sets a key, one deletes a message and one overwrites a key. The others delete keys.
const CYCLE: usize = 8;
/// So many of its keys wait to be overwritten.
const WAITING: usize = 1;

pub(super) fn work(
    desk: &Host,
    pbx: Ipv4Addr,
    stored: &Inventory,
    is_over: &AtomicBool,
) -> Result<Vec<Write>> {
    run_in(&desk.path(), || {
        let (mut keys, mut messages) = (stored.expired(Kind::Key), stored.expired(Kind::Message));
        let (mut client, mut writes) = (None, Vec::new());
        let mut own = VecDeque::new();
        for turn in (0..CYCLE)
            .cycle()
            .take_while(|_| !is_over.load(Ordering::Relaxed))
        {
            std::thread::sleep(PAUSE);
            let value = (now_ms() * 1000).to_string();
            let next = match turn {
                0 => Some(("DBPut", Item::new(Kind::Key, &value), "")),
                1 => messages
                    .next()
                    .map(|(item, id)| ("VoicemailRemove", item.clone(), id)),
                2 if own.len() > WAITING => own.pop_front().map(|item| ("DBPut", item, "")),
                _ => keys.next().map(|(item, _)| ("DBDel", item.clone(), "")),
            };
            let Some((action, item, id)) = next else {
                continue;
            };
            let headers: &[_] = match item.kind {
                Kind::Message => &[
                    ("Context", "default"),
                    ("Mailbox", "100"),
                    ("Folder", "INBOX"),
                    ("ID", id),
                ],
                _ => &[("Family", "load"), ("Key", &item.name), ("Val", &value)],
            };
            let write = Write::of(item.clone(), action == "DBPut", || {
                let response = request(&mut client, pbx, action, headers);
                // `VoicemailRemove` tells of a failure only in its message.
                response.is_ok_and(|text| {
                    text.starts_with("Response: Success") && !text.contains("remove failed")
                })
            });
            // One that was not acknowledged may still take effect after its successor.
            own.extend((turn == 0 && write.acknowledged.is_some()).then_some(item));
            writes.push(Write {
                content: write.exists.then_some(value),
                ..write
            });
        }
        writes
    })
}

fn request(
    kept: &mut Option<Client>,
    pbx: Ipv4Addr,
    action: &str,
    headers: &[(&str, &str)],
) -> Result<String> {
    let endpoint = AmiEndpoint {
        address: SocketAddrV4::new(pbx, AMI_PORT),
        user: AMI_USER,
    };
    let mut client = kept.take().map_or_else(|| Client::connect(endpoint), Ok)?;
    client.stream().set_read_timeout(Some(TIMEOUT))?;
    let response = client.request(action, headers)?;
    *kept = Some(client);
    Ok(response)
}
