//! The office's AMI client. It sets keys, deletes old keys and messages, and connects again after an error.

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
/// Of this many actions one sets a key and one deletes a message. The others delete keys.
const CYCLE: usize = 8;

pub(super) fn work(
    desk: &Host,
    pbx: Ipv4Addr,
    stored: &Inventory,
    is_over: &AtomicBool,
) -> Result<Vec<Write>> {
    run_in(&desk.path(), || {
        let (mut keys, mut messages) = (stored.expired(Kind::Key), stored.expired(Kind::Message));
        let (mut client, mut writes) = (None, Vec::new());
        for turn in (0..CYCLE)
            .cycle()
            .take_while(|_| !is_over.load(Ordering::Relaxed))
        {
            std::thread::sleep(PAUSE);
            let new = Item::new(Kind::Key, &(now_ms() * 1000));
            let next = match turn {
                0 => Some(("DBPut", &new, "")),
                1 => messages
                    .next()
                    .map(|(item, id)| ("VoicemailRemove", item, id)),
                _ => keys.next().map(|(item, _)| ("DBDel", item, "")),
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
                _ => &[("Family", "load"), ("Key", &item.name), ("Val", "ami")],
            };
            writes.push(Write::of(item.clone(), turn == 0, || {
                let response = request(&mut client, pbx, action, headers);
                response.is_ok_and(|text| text.starts_with("Response: Success"))
            }));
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
