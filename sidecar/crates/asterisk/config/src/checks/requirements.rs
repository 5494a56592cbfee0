//! All that the sidecar uses of Asterisk, as one table. `missing_requirements.rs` in `pbx-asterisk` checks a running one against it. Pure.
//!
//! Every name in the table is in Asterisk 16.28, 18.14, 19.6 and all later releases but 17; [`LATE_INTERFACES`] has what earlier ones lack. Where
//! releases differ, the code works around it:
//!
//! | release | difference | see |
//! |---|---|---|
//! | before 20.11, 21.6, 22.1, 20.7-cert6 | `DBGet` cuts a value at 255 bytes | `read_contact` in `pbx-replication` |
//! | before 20.12, 21.7, 22.2 | `QueueAdd` ignores `Reason` | `queue_members.rs` there |
//! | from 20.18, 22.8, 23.2 | `core show taskprocessors` has more columns | `responses.rs` |
//!
//! Modules that a modules.conf with `autoload = no` omits are added (`overrides.rs`), and disabled events are enabled (`events.rs`).
//! What remains for the check is a module that has a `noload`, declined, or is not in the image.

use self::Feature as F;
use self::Interface::{Action, Application, Command, Event, Function, Route};
use self::Provider::{Core, Module, Optional};

const OLDEST_RELEASE: u32 = 16;
/// What came late to the releases 16, 17, 18 and 19: the first minor version of each that has it, and the consequence without it.
#[rustfmt::skip]
const LATE_INTERFACES: [([u32; 4], &str); 4] = [
    ([27, u32::MAX, 13, 5], "the option max_random_initial_delay, so it refuses the registrations of PJSIP trunks unless asterisk.trunks is Untouched"),
    ([28, u32::MAX, 14, 6], "the action DBGetTree, so registrations of PJSIP phones are not replicated"),
    ([21, u32::MAX, 7, 0], "the function FRAME_DROP, which the recovery of calls uses"),
    ([17, u32::MAX, 3, 0], "the events of MixMonitor, so a recording ends at a failover"),
];

/// For a sip.conf that is all that Asterisk has, and that it does not read.
pub const WITHOUT_CHAN_SIP: &str = "sip.conf has no effect, since chan_sip does not run (Asterisk has it up to release 20), and pjsip.conf has no transport, so no phone is answered: write its phones into pjsip.conf (contrib/scripts/sip_to_pjsip in Asterisk's source does that)";

/// What is lost without a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Boot, readiness, reloads, sensors and the AMI hub.
    Supervision,
    /// The check of changed files on a standby.
    Trial,
    /// Planned moves that wait for calls.
    Drain,
    /// Trunks that only the active registers and qualifies.
    Trunks,
    /// Replication of phones' registrations.
    Registrations,
    /// Replication of AstDB and voicemail, and their effect in a running standby.
    Data,
    /// Counting and ending the calls of a dead Asterisk.
    CallTracking,
    /// Call detail records of those calls.
    LostCallRecords,
    /// `calls.recover`.
    Recovery,
    /// Asking the databases that the files name.
    Database,
    /// The WebRTC proxy.
    Webrtc,
    /// ARI's own door.
    Ari,
}

/// The part of Asterisk that has an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// The program itself.
    Core,
    /// A module that the feature needs.
    Module(&'static str),
    /// A module without which there is nothing to do: no queue has members without `app_queue`.
    Optional(&'static str),
}

/// Names of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// AMI actions.
    Action(&'static [&'static str]),
    /// An AMI event, and the Stasis message type that it is made from, if stasis.conf can decline one for it alone.
    Event(&'static str, Option<&'static str>),
    /// CLI commands.
    Command(&'static [&'static str]),
    /// Dialplan functions.
    Function(&'static [&'static str]),
    /// Dialplan applications.
    Application(&'static [&'static str]),
    /// A route of Asterisk's HTTP server.
    Route(&'static str),
}

/// A module without interfaces is needed for what it does by itself.
#[rustfmt::skip]
pub const REQUIREMENTS: &[(Feature, Provider, &[Interface])] = &[
    (F::Supervision, Core, &[
        Action(&["Challenge", "Command", "CoreSettings", "CoreShowChannels", "Events", "Filter", "ListCommands", "Login", "ModuleCheck", "ModuleLoad", "Originate", "Ping", "Reload"]),
        Event("FullyBooted", None),
        Command(&["core show taskprocessor alerted subsystems", "core show taskprocessors", "manager show user", "module show"]),
        Application(&["Wait"]),
    ]),
    (F::Supervision, Optional("res_pjsip"), &[Action(&["PJSIPShowContacts"]), Command(&["pjsip show transports"])]),
    (F::Supervision, Optional("res_pjsip_endpoint_identifier_ip"), &[Command(&["pjsip show identifies"])]),
    (F::Supervision, Core, &[
        Action(&["BridgeInfo", "CoreShowChannels", "DBGet", "ExtensionState", "Getvar"]),
        Command(&["core ping taskprocessor"]),
    ]),
    (F::Trial, Core, &[Action(&["Getvar"]), Command(&["core show applications"])]),
    (F::Trial, Module("func_dialplan"), &[Function(&["DIALPLAN_EXISTS"])]),
    (F::Trial, Optional("res_pjsip"), &[Action(&["PJSIPShowEndpoints"])]),
    (F::Drain, Core, &[Action(&["Hangup"]), Command(&["core stop gracefully"]), Event("Hangup", None)]),
    (F::Trunks, Optional("res_pjsip_outbound_registration"), &[Action(&["PJSIPRegister", "PJSIPShowRegistrationsOutbound", "PJSIPUnregister"])]),
    (F::Trunks, Optional("res_pjsip"), &[Action(&["PJSIPQualify", "PJSIPShowEndpoints"]), Command(&["pjsip reload qualify aor"])]),
    (F::Trunks, Optional("chan_sip"), &[Action(&["SIPpeers", "SIPqualifypeer"]), Command(&["sip reload"])]),
    (F::Trunks, Optional("chan_iax2"), &[Command(&["iax2 reload"])]),
    (F::Trunks, Optional("app_chanisavail"), &[Application(&["ChanIsAvail"])]),
    (F::Registrations, Core, &[Action(&["DBGet", "DBGetTree"]), Command(&["database query"]), Event("ContactStatus", Some("ast_endpoint_contact_state_type"))]),
    (F::Registrations, Optional("res_pjsip"), &[Action(&["PJSIPQualify", "PJSIPShowContacts"]), Command(&["pjsip reload qualify aor"])]),
    (F::Registrations, Module("res_ari"), &[]),
    (F::Registrations, Module("res_ari_asterisk"), &[Route("/ari/asterisk/config/dynamic")]),
    (F::Data, Core, &[Action(&["Setvar"]), Command(&["cdr submit", "core show channels", "database query", "logger reload"])]),
    (F::Data, Core, &[Action(&["ExtensionState", "ExtensionStateList", "Getvar", "ShowDialPlan"]), Command(&["core show settings", "dialplan show globals", "module reload"])]),
    (F::Data, Optional("pbx_config"), &[Action(&["DialplanExtensionAdd"]), Command(&["dialplan reload", "dialplan remove context"])]),
    (F::Data, Optional("func_strings"), &[Function(&["EVAL"])]),
    (F::Data, Optional("res_musiconhold"), &[Command(&["moh reload"])]),
    (F::Data, Optional("app_queue"), &[Action(&["QueueAdd", "QueuePause", "QueuePenalty", "QueueRemove", "QueueStatus"])]),
    (F::Data, Optional("app_voicemail"), &[Action(&["VoicemailRefresh"])]),
    (F::Data, Optional("func_devstate"), &[Function(&["DEVICE_STATE"])]),
    (F::Data, Optional("func_dialgroup"), &[Function(&["DIALGROUP"])]),
    (F::Data, Optional("func_presencestate"), &[Function(&["PRESENCE_STATE"])]),
    (F::Data, Optional("res_mwi_external_ami"), &[Action(&["MWIDelete", "MWIUpdate"])]),
    (F::Data, Optional("res_ari_device_states"), &[Route("/ari/deviceStates")]),
    (F::CallTracking, Core, &[
        Action(&["BridgeList", "CoreShowChannels", "Getvar", "Status"]),
        Event("BridgeEnter", Some("ast_channel_entered_bridge_type")),
        Event("BridgeLeave", Some("ast_channel_left_bridge_type")),
        Event("Hangup", None),
    ]),
    (F::CallTracking, Module("res_hep"), &[]),
    (F::CallTracking, Module("res_hep_pjsip"), &[]),
    (F::CallTracking, Module("func_channel"), &[Function(&["CHANNEL"])]),
    (F::LostCallRecords, Core, &[Action(&["Getvar", "Originate", "Setvar"]), Application(&["Answer", "NoOp", "Set"])]),
    (F::LostCallRecords, Module("pbx_config"), &[Action(&["DialplanExtensionAdd"])]),
    (F::LostCallRecords, Module("func_cdr"), &[Function(&["CDR", "CDR_PROP"])]),
    (F::Recovery, Core, &[
        Action(&["DBDel", "DBGet", "DBPut", "Originate", "Setvar", "UserEvent"]),
        Application(&["Answer", "Bridge", "Goto", "GotoIf", "Hangup", "MSet", "Set", "Wait"]),
        Event("AttendedTransfer", Some("ast_attended_transfer_type")),
        Event("DTMFBegin", Some("ast_channel_dtmf_begin_type")),
        Event("DTMFEnd", Some("ast_channel_dtmf_end_type")),
        Event("DialBegin", Some("ast_channel_dial_type")),
        Event("OriginateResponse", None),
        Event("HangupHandlerPop", Some("ast_channel_hangup_handler_type")),
        Event("HangupHandlerPush", Some("ast_channel_hangup_handler_type")),
        Event("HangupRequest", Some("ast_channel_hangup_request_type")),
        Event("LocalBridge", Some("ast_local_bridge_type")),
        Event("LocalOptimizationBegin", Some("ast_local_optimization_begin_type")),
        Event("MixMonitorMute", Some("ast_channel_mixmonitor_mute_type")),
        Event("MixMonitorStart", Some("ast_channel_mixmonitor_start_type")),
        Event("MixMonitorStop", Some("ast_channel_mixmonitor_stop_type")),
        Event("NewAccountCode", None),
        Event("NewCallerid", None),
        Event("NewConnectedLine", None),
        Event("Newchannel", None),
        Event("Newexten", None),
        Event("Pickup", Some("ast_call_pickup_type")),
        Event("VarSet", Some("ast_channel_varset_type")),
    ]),
    (F::Recovery, Module("pbx_config"), &[Action(&["DialplanExtensionAdd"])]),
    (F::Recovery, Module("app_bridgeaddchan"), &[Application(&["BridgeAdd"])]),
    (F::Recovery, Module("app_dial"), &[Application(&["Dial"])]),
    (F::Recovery, Module("app_playtones"), &[Application(&["PlayTones", "StopPlayTones"])]),
    (F::Recovery, Module("app_stack"), &[Application(&["Gosub", "GosubIf", "Return"]), Function(&["LOCAL", "STACK_PEEK"])]),
    (F::Recovery, Module("func_callerid"), &[Function(&["CALLERID", "CONNECTEDLINE"])]),
    (F::Recovery, Module("func_channel"), &[Function(&["CHANNEL_EXISTS", "MASTER_CHANNEL"])]),
    (F::Recovery, Module("func_dialplan"), &[Function(&["DIALPLAN_EXISTS"])]),
    (F::Recovery, Module("func_frame_drop"), &[Function(&["FRAME_DROP"])]),
    (F::Recovery, Module("func_groupcount"), &[Function(&["GROUP", "GROUP_COUNT", "GROUP_LIST"])]),
    (F::Recovery, Module("func_timeout"), &[Function(&["TIMEOUT"])]),
    (F::Recovery, Optional("app_mixmonitor"), &[Action(&["MixMonitor", "MixMonitorMute"])]),
    (F::Recovery, Optional("app_queue"), &[
        Action(&["QueueChangePriorityCaller", "QueueLog", "QueueStatus"]),
        Application(&["QueueUpdate"]),
        Event("AgentComplete", Some("queue_agent_complete_type")),
        Event("AgentConnect", Some("queue_agent_connect_type")),
        Event("QueueCallerJoin", Some("queue_caller_join_type")),
    ]),
    (F::Recovery, Optional("res_agi"), &[Event("AGIExecStart", Some("agi_exec_start_type"))]),
    (F::Recovery, Optional("res_musiconhold"), &[Application(&["MusicOnHold"])]),
    (F::Recovery, Optional("res_pjsip"), &[Action(&["PJSIPShowEndpoint"]), Function(&["PJSIP_DTMF_MODE", "PJSIP_MEDIA_OFFER"])]),
    (F::Recovery, Optional("res_pjsip_outbound_registration"), &[Action(&["PJSIPShowRegistrationsOutbound"])]),
    (F::Recovery, Optional("res_pjsip_header_funcs"), &[Function(&["PJSIP_HEADER"])]),
    (F::Recovery, Optional("res_parking"), &[Application(&["Park"]), Event("ParkedCall", Some("ast_parked_call_type")), Event("ParkedCallSwap", Some("ast_parked_call_type"))]),
    (F::Recovery, Optional("app_confbridge"), &[
        Action(&["ConfbridgeList", "ConfbridgeListRooms", "ConfbridgeLock", "ConfbridgeStartRecord", "ConfbridgeUnlock"]),
        Function(&["CONFBRIDGE"]),
        Event("ConfbridgeJoin", Some("confbridge_join_type")),
        Event("ConfbridgeLeave", Some("confbridge_leave_type")),
        Event("ConfbridgeMute", Some("confbridge_mute_type")),
        Event("ConfbridgeRecord", Some("confbridge_start_record_type")),
        Event("ConfbridgeStart", Some("confbridge_start_type")),
        Event("ConfbridgeStopRecord", Some("confbridge_stop_record_type")),
        Event("ConfbridgeUnmute", Some("confbridge_unmute_type")),
    ]),
    (F::Database, Core, &[Command(&["core show calls"])]),
    (F::Database, Module("res_realtime"), &[Command(&["realtime load"])]),
    (F::Database, Optional("res_sorcery_memory_cache"), &[Command(&["sorcery memory cache expire"])]),
    (F::Webrtc, Module("res_http_websocket"), &[Route("/ws")]),
    (F::Webrtc, Module("res_pjsip_transport_websocket"), &[]),
    (F::Webrtc, Module("res_srtp"), &[]),
    (F::Ari, Module("app_stasis"), &[Application(&["Stasis"])]),
    (F::Ari, Module("res_ari_applications"), &[Route("/ari/applications")]),
    (F::Ari, Module("res_ari_channels"), &[Route("/ari/channels")]),
    (F::Ari, Module("res_mutestream"), &[Function(&["MUTEAUDIO"])]),
];

impl Feature {
    /// The consequence of a missing module.
    pub fn cost(self) -> &'static str {
        match self {
            Self::Supervision => "Asterisk cannot be supervised",
            Self::Trial => "changed files that lose a dialplan context are not refused",
            Self::Drain => "planned moves cannot wait for calls",
            Self::Trunks => "trunks are not registered",
            Self::Registrations => "phones' registrations are not replicated",
            Self::Data => "replicated data takes no effect",
            Self::CallTracking => pbx_crds::status::CALLS_NOT_TRACKED,
            Self::LostCallRecords => "calls that a failover ends get no complete call record",
            Self::Recovery => {
                "recovered calls may lose their audio, caller ID, groups, time limit or place in the dialplan, or end"
            }
            Self::Database => "a database that fails is not noticed",
            Self::Webrtc => "WebRTC phones cannot call",
            Self::Ari => "ARI applications cannot run, or lose their calls at a failover",
        }
    }
}

/// The AMI events that the sidecar listens to, each with its Stasis message type. `recovers_calls` is `calls.recover`.
pub fn events(recovers_calls: bool) -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    let rows = REQUIREMENTS.iter();
    let rows = rows.filter(move |(feature, ..)| recovers_calls || *feature != F::Recovery);
    let interfaces = rows.flat_map(|(.., interfaces)| *interfaces);
    interfaces.filter_map(|interface| match interface {
        Event(name, message_type) => Some((*name, *message_type)),
        _ => None,
    })
}

/// The modules that `calls.recover` needs, as modules.conf names them.
pub fn recovery_modules() -> impl Iterator<Item = String> {
    REQUIREMENTS.iter().filter_map(|row| match row {
        (F::CallTracking | F::Recovery, Module(name), _) => Some(format!("{name}.so")),
        _ => None,
    })
}

/// The sentence of [`missing`] on this version. A build from git has no number, and counts as new.
pub fn too_old(version: &str) -> Option<String> {
    const CURE: &str = "use Asterisk 16.28, 18.14, or 20 and later";
    let mut numbers = version
        .split(|it: char| !it.is_ascii_digit())
        .map(str::parse::<u32>);
    let (release, minor) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    let Some(column) = release.checked_sub(OLDEST_RELEASE) else {
        return Some(format!(
            "version {version} lacks much of what replication and the recovery of calls need: {CURE}"
        ));
    };
    let lacking = LATE_INTERFACES
        .iter()
        .filter(|(first, _)| first.get(column as usize).is_some_and(|it| minor < *it));
    let lacks: Vec<_> = lacking.map(|(_, what)| *what).collect();
    (!lacks.is_empty()).then(|| format!("version {version} lacks {}: {CURE}", lacks.join(", and ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_names_what_an_old_version_lacks() {
        for version in [
            "16.28.0~dfsg-0+deb11u4",
            "18.14.0",
            "19.6.0",
            "20.0.0",
            "20.7-cert6",
            "GIT-master-1a2b",
            "",
        ] {
            assert_eq!(too_old(version), None);
        }
        let of_ubuntu = too_old("18.10.0~dfsg+~cs6.10.40431411-2").unwrap();
        assert!(
            of_ubuntu.contains("DBGetTree") && !of_ubuntu.contains("FRAME_DROP"),
            "{of_ubuntu}"
        );
        assert!(too_old("17.9.4").unwrap().contains("FRAME_DROP") && too_old("13.38.3").is_some());
    }
}
