//! Sends OPTIONS to each node from a host on its own switch, so that it is asked wherever the router sends the traffic, and also while its site is
//! cut off. An answer counts at the time of its request, which is when the request passed the fence.

use std::net::{SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::clock::Moment;
use crate::netns::Host;
use crate::probe::sip::{answered_number, options};

const INTERVAL: Duration = Duration::from_millis(10);

/// Running observers, which stop when dropped.
#[derive(Debug)]
pub(super) struct Observers {
    stop: Sender<()>,
    worker: JoinHandle<Vec<(Moment, usize)>>,
}

struct Observer {
    node: usize,
    socket: UdpSocket,
    own: SocketAddr,
    target: SocketAddr,
    sent: Vec<Moment>,
}

impl Observers {
    /// Each of `asked` is a node's index, the host that asks it, and where it serves.
    pub(super) fn start<'a>(
        asked: impl Iterator<Item = (usize, &'a Host, SocketAddrV4)>,
    ) -> Result<Self> {
        let mut observers = Vec::new();
        for (node, host, target) in asked {
            let socket = host.udp_socket(0)?;
            socket.set_nonblocking(true)?;
            observers.push(Observer {
                node,
                own: socket.local_addr()?,
                socket,
                target: target.into(),
                sent: Vec::new(),
            });
        }
        let (stop, stopped) = channel();
        let worker = thread::spawn(move || {
            let (run, mut answers) = (Moment::now().0, Vec::new());
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                for observer in &mut observers {
                    observer.ask(run, &mut answers);
                }
            }
            answers
        });
        Ok(Self { stop, worker })
    }

    /// Stops, and returns when which node answered.
    pub(super) fn finish(self) -> Result<Vec<(Moment, usize)>> {
        drop(self.stop);
        let answers = self.worker.join();
        answers.map_err(|_| anyhow!("the observers panicked"))
    }
}

impl Observer {
    fn ask(&mut self, run: u64, answers: &mut Vec<(Moment, usize)>) {
        let mut buffer = [0; 2048];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            let number = answered_number(run, &buffer[..length]);
            let sent_at = number.and_then(|number| self.sent.get(number));
            answers.extend(sent_at.map(|at| (*at, self.node)));
        }
        let request = options(run, self.sent.len(), self.own, self.target);
        self.sent.push(Moment::now());
        // The node's machine may be off.
        self.socket.send_to(request.as_bytes(), self.target).ok();
    }
}
