//! Checks that a standby's Asterisk has loaded the guard's filter: an OPTIONS without the probe's mark must not reach it.
//!
//! The answer is read a reading later, so no reading waits for it, and a promotion in between is known by then.

use std::net::{SocketAddr, UdpSocket};

use pbx_crds::Reason;
use pbx_support::problems;

use super::sip::{Answer, MAX_RESPONSE_BYTES, build_options, final_answer, request_id, socket_to};

/// The check of one run of a standby's Asterisk.
#[derive(Default)]
pub(super) struct FilterCheck {
    run: Option<u64>,
    phase: Phase,
}

#[derive(Default)]
enum Phase {
    #[default]
    Due,
    /// With the request's Call-ID.
    Asked(UdpSocket, String),
    Filtered,
    Unfiltered,
}

impl FilterCheck {
    /// `standby` is the run of a standby's Asterisk, and where it has just answered the probe, if it has.
    pub(super) fn step(&mut self, standby: Option<(u64, Option<SocketAddr>)>) {
        let (run, target) = standby.unzip();
        if std::mem::replace(&mut self.run, run) != run {
            self.phase = Phase::Due;
        }
        if let Some(target) = target.flatten() {
            self.phase = std::mem::take(&mut self.phase).next(target);
        }
        let message = matches!(self.phase, Phase::Unfiltered).then(|| {
            "this standby's Asterisk takes calls, since it has not loaded the guard's filter: see the beginning of its log, and let its \
             command keep LD_PRELOAD and start Asterisk by exec"
                .to_owned()
        });
        problems::publish(Reason::AsteriskIncomplete, message);
    }
}

impl Phase {
    fn next(self, target: SocketAddr) -> Self {
        let mut buffer = [0; MAX_RESPONSE_BYTES];
        let answer = match &self {
            Self::Filtered | Self::Unfiltered => return self,
            Self::Due => None,
            Self::Asked(socket, id) => (socket.recv(&mut buffer).ok())
                .and_then(|length| final_answer(&buffer[..length], id)),
        };
        match answer {
            Some(Answer::OfFilter) => Self::Filtered,
            Some(Answer::OfAsterisk(_)) => Self::Unfiltered,
            // The filter ignores a request to a further address of the machine.
            None => ask(target).unwrap_or_default(),
        }
    }
}

fn ask(target: SocketAddr) -> std::io::Result<Phase> {
    let socket = socket_to(target)?;
    let local = socket.local_addr()?;
    let id = request_id(local);
    socket.send(build_options(target, local, &id, false).as_bytes())?;
    Ok(Phase::Asked(socket, id))
}

#[cfg(test)]
mod tests {
    use pbx_guard::standby_filter::REFUSAL_HEADER;

    use super::*;

    #[test]
    fn standby_that_answers_a_stranger_is_reported_until_its_run_or_role_ends() {
        let asterisk = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut check = FilterCheck::default();
        let mut is_reported_after = |run, head: &str| {
            let standby = Some((run, asterisk.local_addr().ok()));
            check.step(standby);
            let mut buffer = [0; 2000];
            let (length, from) = asterisk.recv_from(&mut buffer).unwrap();
            let request = String::from_utf8_lossy(&buffer[..length]);
            let (_, headers) = request.split_once("\r\n").unwrap();
            let response = format!("SIP/2.0 {head}\r\n{headers}");
            asterisk.send_to(response.as_bytes(), from).unwrap();
            check.step(standby);
            !problems::published().is_empty()
        };
        assert!(is_reported_after(1, "200 OK"));
        assert!(!is_reported_after(
            2,
            &format!("503 No\r\n{REFUSAL_HEADER}")
        ));
        assert!(is_reported_after(3, "503 Of Asterisk"));
        check.step(None);
        assert_eq!(problems::published(), []);
    }
}
