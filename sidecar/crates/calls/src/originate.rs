//! Has Asterisk call a phone whose call is taken over, and connect it with its partner or its application.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use pbx_asterisk::ami_client::{Ami, AmiError, Response};
use pbx_call_state::application::{CONFBRIDGE, PRESENTATION};
use pbx_call_state::recovery::{Destination, RECOVERY_TIMEOUT, Redial};
use pbx_support::clock::unix_time;

/// Has an extension for each application. A channel that only runs an application, without a place in the dialplan, would end when its partner
/// transfers it.
pub const CONTEXT: &str = "pbxha-calls";
/// Asterisk forgets the extensions when it reloads the dialplan, so they are written anew after this time.
const EXTENSION_CACHE_TTL: Duration = Duration::from_millis(200);
const CHANNEL_ID_SUFFIX: &str = "-pbxha";
/// A frame hook that drops nothing, and so only keeps the call out of a local `native_rtp` bridge. That bridge forwards the partner's SSRC and
/// sequence numbers, but a frame that was queued before it began leaves with the same SSRC and Asterisk's own random sequence number
/// (`bridge_p2p_rtp_write`). baresip then drops all audio as late, for up to 11 minutes. A takeover has such frames: both phones are already sending.
const NO_NATIVE_BRIDGE: &str = "FRAME_DROP(RX)=";

#[derive(Default)]
pub struct Originator {
    written_at: BTreeMap<Box<str>, Instant>,
    /// By endpoint: whether it has an `outbound_proxy`, and when Asterisk said so.
    proxies: BTreeMap<Box<str>, (bool, Instant)>,
    /// Endpoints with `direct_media`, read together with their proxies.
    direct_media: BTreeSet<Box<str>>,
}

impl Originator {
    /// Whether an INVITE would go to an `outbound_proxy`, whose Route comes before the dial string's. A provider takes it
    /// for a new call.
    pub async fn has_outbound_proxy(
        &mut self,
        ami: &Ami,
        redial: &Redial,
    ) -> Result<bool, AmiError> {
        self.proxies
            .retain(|_, (_, at)| at.elapsed() < EXTENSION_CACHE_TTL);
        for endpoint in &redial.endpoints {
            if !self.proxies.contains_key(endpoint) {
                let has_proxy = match ami
                    .action("PJSIPShowEndpoint", &[("Endpoint", endpoint)])
                    .await
                {
                    // The endpoint comes first. Its AORs and contacts have the same header, for OPTIONS alone.
                    Ok(response) => {
                        let setting = |name| response.entries.first()?.get(name);
                        if setting("DirectMedia") == Some("true") {
                            self.direct_media.insert(endpoint.clone());
                        } else {
                            self.direct_media.remove(endpoint);
                        }
                        setting("OutboundProxy") != Some("")
                    }
                    // An unknown endpoint cannot be dialled.
                    Err(AmiError::Refused { .. }) => false,
                    Err(error) => return Err(error),
                };
                self.proxies
                    .insert(endpoint.clone(), (has_proxy, Instant::now()));
            }
            if self.proxies[endpoint].0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A refusal is no error: the tracker notices that the phone does not come back.
    pub async fn originate(&mut self, ami: &Ami, redial: &Redial) -> Result<(), AmiError> {
        let mut variables = Vec::new();
        if let Some(caller_id) = &redial.caller_ids[0] {
            variables.push(assignment("CONNECTEDLINE(num,i)", &caller_id.number));
            if caller_id.has_new_domain {
                variables.push(new_domain());
            } else if redial.withheld[1] {
                variables.push(assignment("CONNECTEDLINE(pres,i)", "prohib"));
            }
        }
        let (application, data) = match &redial.destination {
            Destination::Partner(partner) => {
                // Direct media needs the native bridge, and Asterisk forwards no packets there.
                if !redial
                    .endpoints
                    .iter()
                    .all(|one| self.direct_media.contains(one))
                {
                    variables.push(NO_NATIVE_BRIDGE.to_owned());
                }
                let options = dial_options(ami, redial).await?;
                (
                    "Dial",
                    format!("{partner},{},{options}", RECOVERY_TIMEOUT.as_secs()),
                )
            }
            Destination::Application(app) => {
                variables.extend(
                    app.variables
                        .iter()
                        .map(|(name, value)| assignment(name, value)),
                );
                variables.push(assignment("PBXHA_NEXT", &app.next_step));
                variables.extend(
                    app.queue()
                        .map(|_| format!("QUEUE_PRIO={}", app.queue_priority)),
                );
                (&*app.name, app.data.to_string())
            }
        };
        variables.extend(redial.withheld[0].then(withhold));
        variables.push(assignment("PBXHA_DATA", &data));
        let channel_id = redial.channel_id.as_deref().map(unique_channel_id);
        let timeout_ms = RECOVERY_TIMEOUT.as_millis().to_string();
        let mut headers = vec![
            ("Channel", &*redial.dial_string),
            ("Timeout", &timeout_ms),
            ("Async", "true"),
        ];
        headers.extend(channel_id.as_deref().map(|id| ("ChannelId", id)));
        headers.extend(variables.iter().map(|variable| ("Variable", &**variable)));
        if self.write_extension(ami, application).await? {
            headers.extend([
                ("Context", CONTEXT),
                ("Exten", application),
                ("Priority", "1"),
            ]);
        } else {
            headers.extend([("Application", application), ("Data", &data)]);
        }
        is_accepted(ami.action("Originate", &headers).await).map(drop)
    }

    /// False without the module `pbx_config`.
    async fn write_extension(&mut self, ami: &Ami, application: &str) -> Result<bool, AmiError> {
        if self
            .written_at
            .get(application)
            .is_some_and(|at| at.elapsed() < EXTENSION_CACHE_TTL)
        {
            return Ok(true);
        }
        let run = (application, "${PBXHA_DATA}");
        let next = ("GotoIf", "${LEN(${PBXHA_NEXT})}?${PBXHA_NEXT}");
        let steps: &[_] = match application {
            // The step after the old Dial is not known.
            "Dial" => &[run],
            // A muted member's profile must not count in a later conference.
            CONFBRIDGE => &[run, ("Set", "CONFBRIDGE(user,clear)=yes"), next],
            _ => &[run, next],
        };
        if !add_extension(ami, CONTEXT, application, steps).await? {
            return Ok(false);
        }
        self.written_at.insert(application.into(), Instant::now());
        Ok(true)
    }
}

/// Dial's options for the second phone. A variable that the dialled channel inherited would also reach the targets of later transfers.
async fn dial_options(ami: &Ami, redial: &Redial) -> Result<String, AmiError> {
    let mut options = Vec::new();
    // The name and the assignment of each step of the pre-dial handler.
    let mut handler = Vec::new();
    // No relay filters a dialog that replaces the old one, and a connected line update would name the partner's endpoint.
    if redial.caller_ids.iter().any(Option::is_some) {
        options.push("I".to_owned());
    }
    if let Some(caller_id) = &redial.caller_ids[1] {
        options.push(format!("f({})", caller_id.number));
        if caller_id.has_new_domain {
            handler.push(("domain", new_domain()));
        } else if redial.withheld[0] {
            options.push("u(prohib)".to_owned());
        }
    }
    handler.extend(redial.withheld[1].then(|| ("withheld", withhold())));
    let extension: String = handler.iter().map(|(name, _)| *name).collect();
    let steps = handler.iter().map(|(_, assignment)| ("Set", &**assignment));
    let steps: Vec<_> = steps.chain([("Return", "")]).collect();
    if !handler.is_empty() && add_extension(ami, CONTEXT, &extension, &steps).await? {
        options.push(format!("b({CONTEXT}^{extension}^1)"));
    }
    Ok(options.concat())
}

/// Hides a channel's number from whomever it is connected with later, by a queue or a transfer.
fn withhold() -> String {
    assignment(PRESENTATION, "prohib")
}

fn new_domain() -> String {
    format!("SIPFROMDOMAIN=pbx{}.invalid", unix_time().as_millis())
}

/// Writes applications and their arguments into the running dialplan; false if Asterisk refuses.
pub async fn add_extension(
    ami: &Ami,
    context: &str,
    extension: &str,
    steps: &[(&str, &str)],
) -> Result<bool, AmiError> {
    for (priority, (name, data)) in (1..).zip(steps) {
        let priority = format!("{priority}");
        let step = [
            ("Context", context),
            ("Extension", extension),
            ("Priority", &priority),
            ("Application", name),
            ("ApplicationData", data),
            ("Replace", "yes"),
        ];
        if !is_accepted(ami.action("DialplanExtensionAdd", &step).await)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Asterisk refuses to dial under an ID with which another channel's ID begins (`get_by_uniqueid` compares prefixes). Without the suffix `1800.2`
/// would fail after `1800.20`, and so would an ID that this Asterisk has made itself.
fn unique_channel_id(old: &str) -> String {
    format!("{old}{CHANNEL_ID_SUFFIX}")
}

/// Undoes [`unique_channel_id`]. Legs are replicated one by one, so a second crash would separate the two legs of a call whose ID changes.
pub fn original_channel_id(id: &str) -> &str {
    id.strip_suffix(CHANNEL_ID_SUFFIX).unwrap_or(id)
}

/// For the header Variable, which Asterisk splits like the arguments of an application. A caller chooses some of the values, such as the name.
fn assignment(name: &str, value: &str) -> String {
    let mut text = format!("{name}=");
    for letter in value.chars() {
        if r#"\,"()[]"#.contains(letter) {
            text.push('\\');
        }
        text.push(letter);
    }
    text
}

/// Whether Asterisk has accepted an action.
pub fn is_accepted(response: Result<Response, AmiError>) -> Result<bool, AmiError> {
    match response {
        Ok(_) => Ok(true),
        Err(AmiError::Refused { .. }) => Ok(false),
        // Nothing was sent, and the connection is intact. A phone's Contact can exceed an AMI line.
        Err(AmiError::Protocol { source }) => {
            tracing::warn!(error = %source, "cannot send an AMI action for a call");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_overlong_contact_does_not_end_the_session() {
        let manager =
            pbx_asterisk::ami_client::FakeManager::start(|_| "Response: Success\r\n\r\n".into());
        let ami = manager.connect(Duration::from_secs(10)).await;
        for (user, is_sent) in [("1".repeat(1100), false), ("1".into(), true)] {
            let channel = format!("PJSIP/trunk/sip:{user}@192.0.2.1");
            let response = ami.action("Originate", &[("Channel", &channel)]).await;
            assert_eq!(is_accepted(response).unwrap(), is_sent);
        }
    }

    #[test]
    fn channel_ids_are_prefix_free_and_reversible() {
        assert!(!unique_channel_id("1800.20").starts_with(&unique_channel_id("1800.2")));
        assert_eq!(
            original_channel_id(&unique_channel_id("pbx-a-1800.2")),
            "pbx-a-1800.2"
        );
    }
}
