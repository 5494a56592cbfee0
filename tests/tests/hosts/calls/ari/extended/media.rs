//! The audio of bots, transcribers and recorders through a failover.

use std::io::ErrorKind;
use std::thread;

use serde_json::Value;

use super::*;

const PACKET_INTERVAL: Duration = Duration::from_millis(20);

/// A caller, and the ID of its channel.
fn caller(office: &AriPbx, program: &Program, extension: &str) -> (Call, String) {
    let call = office.call(extension);
    (
        call,
        subject(&program.wait("StasisStart", "", 1).unwrap()).to_owned(),
    )
}

/// Makes the channel `bot` by this request, and bridges it with another. Returns the response.
fn connect_bot(program: &Program, bot: &str, request: &str, other: &str) -> Value {
    let response = program
        .client
        .ask(&format!("{request}&channelId={bot}&app=desk"))
        .unwrap();
    program.wait("StasisStart", bot, 1).unwrap();
    program
        .client
        .ask(&format!("POST bridges/of-{bot}"))
        .unwrap();
    program
        .client
        .ask(&format!(
            "POST bridges/of-{bot}/addChannel?channel={other},{bot}"
        ))
        .unwrap();
    response
}

fn rtp_request(bot: SocketAddrV4) -> String {
    format!("POST channels/externalMedia?format=ulaw&external_host={bot}")
}

fn relay_of(response: &Value) -> SocketAddr {
    let variable = |name: &str| response["channelvars"][name].as_str().unwrap();
    assert_eq!(variable("UNICASTRTP_LOCAL_ADDRESS"), VIP.to_string());
    (VIP, variable("UNICASTRTP_LOCAL_PORT").parse().unwrap()).into()
}

/// Returns once a packet comes that was not waiting yet.
fn wait_packet(socket: &UdpSocket) {
    socket.set_nonblocking(true).unwrap();
    while socket.recv(&mut [0; 1500]).is_ok() {}
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(SHORT_TIMEOUT)).unwrap();
    socket.recv(&mut [0; 1500]).unwrap();
}

#[test]
fn a_speaking_bot_keeps_one_address_and_gets_no_error_from_a_failover_or_a_reload() {
    let office = AriPbx::start("ariBot", "applications: [desk]");
    let (program, address) = (office.program("desk"), office.bot_address());
    let bot = office.beside_program(|| UdpSocket::bind(address).unwrap());
    let (mut call, id) = caller(&office, &program, "600");
    let relay = relay_of(&connect_bot(&program, "bot", &rtp_request(address), &id));
    // From now on the bot neither sends to nor hears any other address.
    bot.connect(relay).unwrap();
    let mouth = bot.try_clone().unwrap();
    let (stop, is_stopped) = std::sync::mpsc::channel::<()>();
    let speaking = thread::spawn(move || {
        for number in
            (0..u16::MAX).take_while(|_| is_stopped.recv_timeout(PACKET_INTERVAL / 4).is_err())
        {
            let time = (u32::from(number) * 160).to_be_bytes();
            mouth.send(
                &[
                    &[0x80, 0][..],
                    &number.to_be_bytes(),
                    &time,
                    &[1; 4],
                    &[0x55; 160],
                ]
                .concat(),
            )?;
        }
        std::io::Result::Ok(())
    });
    wait_audio(|| call.take_audio_gap());
    let active = office.fail_over(office.replicated(), &mut call);
    wait_audio(|| call.take_audio_gap());
    wait_packet(&bot);
    program.wait_connections(2).unwrap();
    office
        .hosts
        .sidecar(office.replicated())
        .unwrap()
        .signal(Signal::KILL)
        .unwrap();
    program.wait_connections(3).unwrap();
    wait_audio(|| call.take_audio_gap());
    wait_packet(&bot);
    assert_eq!(office.replicated(), active);
    stop.send(()).ok();
    speaking.join().unwrap().unwrap();
    let ports = program
        .client
        .ask("GET channels/bot/variables?variables=UNICASTRTP_LOCAL_PORT")
        .unwrap();
    assert_eq!(
        ports["variables"]["UNICASTRTP_LOCAL_PORT"],
        relay.port().to_string()
    );
    let (writes, port) = (
        program.events_on("ChannelVarset", "bot"),
        relay.port().to_string(),
    );
    let mut ports = writes
        .iter()
        .filter(|it| it["variable"] == "UNICASTRTP_LOCAL_PORT");
    assert!(ports.all(|it| it["value"] == port), "{writes:?}");
}

#[test]
fn an_originated_bot_is_connected_again_and_the_history_counts_one_that_refuses() {
    let office = AriPbx::start("ariSock", "applications: [desk]");
    let (program, address) = (office.program("desk"), office.bot_address());
    let bot = office.beside_program(|| TcpListener::bind(address).unwrap());
    let (mut call, id) = caller(&office, &program, "600");
    let request = format!(
        "POST channels?endpoint=AudioSocket/{address}/00000000-0000-4000-8000-000000000007/c(slin)"
    );
    connect_bot(&program, "bot", &request, &id);
    let echo = |(socket, number): (TcpStream, u8)| {
        assert_eq!(number, 7);
        thread::spawn(move || std::io::copy(&mut &socket, &mut &socket));
    };
    echo(accept_bot(&bot));
    let forecast = office
        .hosts
        .http_get(office.replicated(), "/v1/switchover?strategy=Move")
        .unwrap();
    assert!(!forecast.contains("lostToPrograms"), "{forecast}");
    office.fail_over(office.replicated(), &mut call);
    echo(accept_bot(&bot));
    wait_audio(|| call.take_audio_gap());
    program.wait_connections(2).unwrap();
    assert_eq!(program.events_on("StasisEnd", ""), [Value::Null; 0]);

    let successor = office.fail_over(office.replicated(), &mut call);
    drop(accept_bot(&bot));
    program.wait("StasisEnd", "bot", 1).unwrap();
    office.wait_outcomes(successor, |it| {
        it.unrestored == 1 && it.unrestored_requests[0].contains("bot")
    });
}

#[test]
fn snoops_on_both_parties_of_a_dial_go_on_through_two_failovers() {
    let office = AriPbx::start("ariSnoop", "applications: [desk]");
    let program = office.program("desk");
    let (mut call, id) = caller(&office, &program, "604");
    let listen = |name: &str, target: &str| {
        let socket =
            office.beside_program(|| UdpSocket::bind((*office.bot_address().ip(), 0)).unwrap());
        let SocketAddr::V4(address) = socket.local_addr().unwrap() else {
            unreachable!()
        };
        let snoop = format!("snoop-{name}");
        program
            .client
            .ask(&format!(
                "POST channels/{target}/snoop/{snoop}?app=desk&spy=in"
            ))
            .unwrap();
        program.wait("StasisStart", &snoop, 1).unwrap();
        socket
            .connect(relay_of(&connect_bot(
                &program,
                name,
                &rtp_request(address),
                &snoop,
            )))
            .unwrap();
        socket
    };
    let of_caller = listen("caller", &id);
    program
        .client
        .ask(&format!("POST channels/{id}/continue"))
        .unwrap();
    wait_audio(|| office.phone.take_audio_gap());
    let channels = program.client.ask("GET channels").unwrap();
    let mut channels = channels.as_array().unwrap().iter();
    let callee = channels
        .find(|it| it["name"].as_str().unwrap().starts_with("PJSIP/100-") && it["id"] != id)
        .unwrap();
    let of_phone = listen(
        "callee",
        &callee["name"].as_str().unwrap().replace('/', "%2F"),
    );
    let forecast = office
        .hosts
        .http_get(office.replicated(), "/v1/switchover?strategy=Move")
        .unwrap();
    let groups = serde_json::from_str::<Value>(&forecast).unwrap()["calls"].take();
    assert!(
        groups.as_array().unwrap().len() == 1 && groups[0]["count"] == 1,
        "{forecast}"
    );
    for turn in 1..=2 {
        office.fail_over(office.replicated(), &mut call);
        program.wait_connections(turn + 1).unwrap();
        wait_packet(&of_caller);
        wait_packet(&of_phone);
        let known = program
            .client
            .ask(&format!("GET channels/{}", callee["id"].as_str().unwrap()))
            .unwrap();
        assert_eq!(
            (&known["id"], &known["name"]),
            (&callee["id"], &callee["name"])
        );
    }
    assert_eq!(program.events_on("ChannelLeftBridge", ""), [Value::Null; 0]);
    call.hang_up().unwrap();
    for snoop in ["snoop-caller", "snoop-callee"] {
        program.wait("ChannelLeftBridge", snoop, 1).unwrap();
    }
}

#[test]
fn a_recording_is_one_file_under_its_name_when_the_program_hears_of_its_end() {
    const BYTES_PER_SECOND: u64 = 16_000;
    /// A killed Asterisk has not written its last two seconds.
    const PART: Duration = Duration::from_secs(5);
    let office = AriPbx::start("ariRec", "applications: [desk]");
    let program = office.program("desk");
    let (mut call, id) = caller(&office, &program, "600");
    program
        .client
        .ask(&format!(
            "POST channels/{id}/record?name=desk/talk&format=wav"
        ))
        .unwrap();
    let mut active = office.replicated();
    for _ in 0..2 {
        sleep(PART);
        active = office.fail_over(office.replicated(), &mut call);
    }
    sleep(PART);
    program
        .client
        .ask("POST recordings/live/desk%2Ftalk/stop")
        .unwrap();
    program.wait("RecordingFinished", "desk/talk", 1).unwrap();
    let folder = office
        .hosts
        .voicemail(active)
        .with_file_name("recording/desk");
    let names: Vec<_> = std::fs::read_dir(&folder)
        .unwrap()
        .map(|it| it.unwrap().file_name())
        .collect();
    assert_eq!(names, ["talk.wav"]);
    let file = std::fs::read(folder.join("talk.wav")).unwrap();
    let stated = u64::from(u32::from_le_bytes(file[40..44].try_into().unwrap()));
    assert_eq!(stated, file.len() as u64 - 44);
    assert!(stated / BYTES_PER_SECOND >= 11, "{stated} bytes");
    let standby = office
        .hosts
        .voicemail((active + 1) % office.hosts.count())
        .with_file_name("recording/desk");
    wait_until("the same on a standby", TIMEOUT, || {
        Ok(
            std::fs::read(standby.join("talk.wav")).is_ok_and(|it| it == file)
                && std::fs::read(standby.join("talk.part2.wav"))
                    .is_err_and(|it| it.kind() == ErrorKind::NotFound),
        )
    })
    .unwrap();
}
