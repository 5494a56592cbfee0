//! Ends the binlog dump thread of a standby that has stopped answering, before that standby connects again.
//!
//! Otherwise MariaDB ends it at the new connection, and waits for its semi-sync ACK receiver while it holds the list of threads
//! (`kill_zombie_dump_threads`). That receiver wakes only when the old socket does, at TCP's next retransmission. So the server accepts no connection
//! for up to as long as the outage lasted, and afterwards may never send its log again. `KILL` shuts the socket down, which wakes the receiver.

use anyhow::Result;
use pbx_support::tcp_table;

use super::accounts::ACCOUNT;
use super::connection::Connection;
use crate::system::say;

/// These take 1.4 s, so commits have stopped waiting for that standby. With a heartbeat each second and a check every 2 s, the thread ends within
/// 4.4 s, which is less than `slave_net_timeout`.
const RETRANSMISSIONS: u32 = 3;

pub fn end_unanswered(connection: &mut Connection) -> Result<()> {
    let threads: Vec<(u64, String, u16)> = connection.rows(&format!(
        "SELECT id, host, @@port FROM information_schema.processlist WHERE command = 'Binlog Dump' AND user = '{ACCOUNT}'"
    ))?;
    if threads.is_empty() {
        return Ok(());
    }
    let unanswered: Vec<_> = tcp_table::retransmitting(RETRANSMISSIONS).collect();
    for (id, host, port) in threads {
        // The host may be given by its name.
        let is_unanswered = unanswered.iter().any(|(local, remote)| {
            local.port() == port && host.ends_with(&format!(":{}", remote.port()))
        });
        // It may have ended by now.
        if is_unanswered && connection.run(&format!("KILL {id}")).is_ok() {
            say(&format!(
                "the standby at {host} does not answer: its connection for replication was ended"
            ));
        }
    }
    Ok(())
}
