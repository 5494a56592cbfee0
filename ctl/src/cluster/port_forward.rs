//! A port of this machine's loopback that leads to a pod through the API server. Unlike the API server's proxy it passes the token on, and it needs no
//! route from the control plane to the pod network.

use std::io::BufRead as _;
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};

use super::kubectl::{Kubectl, last_message};
use super::supervisor::Supervisor;

/// A running `kubectl port-forward`, which ends when this is dropped.
pub struct PortForward {
    pub address: SocketAddr,
    lines: Receiver<String>,
    _supervisor: Supervisor,
}

impl PortForward {
    /// `timeout` is for a pod on a machine that is off, which never answers.
    pub fn open(kubectl: &Kubectl, pod: &str, port: u16, timeout: Duration) -> Result<Self> {
        let forward = kubectl.command(&[
            "port-forward",
            "--address=127.0.0.1",
            pod,
            &format!(":{port}"),
        ]);
        let (supervisor, output) = Supervisor::spawn(&forward)?;
        let (sender, lines) = mpsc::sync_channel(16);
        // kubectl prints a line for each connection, and must never wait for a reader.
        thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .for_each(|line| drop(sender.try_send(line)));
        });
        let mut said = String::new();
        while let Ok(line) = lines.recv_timeout(timeout) {
            let address = line
                .strip_prefix("Forwarding from ")
                .and_then(|rest| rest.split(' ').next()?.parse().ok());
            if let Some(address) = address {
                return Ok(Self {
                    address,
                    lines,
                    _supervisor: supervisor,
                });
            }
            said = line;
        }
        if said.is_empty() {
            bail!("the machine of {pod} does not answer the API server");
        }
        bail!("{}", last_message(&said))
    }

    /// kubectl ends with the pod, and after a connection that the pod has refused.
    pub fn is_open(&self) -> bool {
        loop {
            if let Err(error) = self.lines.try_recv() {
                return error == TryRecvError::Empty;
            }
        }
    }
}
