// A phone in a browser's page, made with the library JsSIP or SIP.js, unmodified: registers, calls an extension that echoes, listens until sound
// has come back, hangs up, calls again, and stays in that call. It answers every call that rings. The manual's lines follow this script, and then `start()`.
// Each step is a line of JSON in the console, after "phone: ".
// The page's address has the server, the user and the password after its "#".
"use strict";

const [server, user, password, extension] = decodeURIComponent(location.hash.slice(1)).split(" ");
const domain = new URL(server).hostname;
const tell = (step) => console.log(`phone: ${JSON.stringify(step)}`);

const uri = (name) => `sip:${name}@${domain}`;
const isJsSip = "JsSIP" in window;
const options = isJsSip ? {mediaConstraints: {audio: true, video: false}} : {
  uri: SIP.UserAgent.makeURI(uri(user)),
  authorizationPassword: password,
  transportOptions: {server},
  logLevel: "error",
  // The default names a public STUN server.
  sessionDescriptionHandlerFactoryOptions: {peerConnectionConfiguration: {iceServers: []}},
};
if (isJsSip) {
  window.phone = new JsSIP.UA({
    sockets: [new JsSIP.WebSocketInterface(server)],
    uri: uri(user),
    password,
    session_timers: false,
    connection_recovery_min_interval: 1,
    connection_recovery_max_interval: 2,
  });
}
let calls = 0;

function start() {
  if (isJsSip) {
    phone.on("disconnected", () => tell({step: "disconnected"}));
    phone.on("registrationFailed", ({cause}) => tell({step: "refused", cause}));
    phone.on("registered", onRegistered);
    phone.on("newRTCSession", ({session, originator, request}) => {
      session.on("confirmed", () => onAnswered(session.connection, originator === "remote", session.remote_identity, () => session.terminate()));
      session.on("failed", ({cause}) => tell({step: "failed", cause}));
      session.on("ended", ({cause}) => tell({step: "ended", cause}));
      if (originator === "remote" && !request.hasHeader("Replaces")) {
        tell({step: "rung"});
        session.answer(options);
      }
    });
  } else {
    registerer.stateChange.addListener(onRegistered);
  }
  phone.start();
}

function onRegistered() {
  tell({step: "registered"});
  if (calls === 0) call();
}

function call() {
  calls += 1;
  if (isJsSip) return phone.call(uri(extension), options);
  const session = new SIP.Inviter(phone, SIP.UserAgent.makeURI(uri(extension)));
  show(session);
  return session.invite();
}

// For SIP.js.
function show(session) {
  session.stateChange.addListener((state) => {
    if (state === "Terminated") tell({step: "ended"});
    if (state !== "Established") return;
    onAnswered(session.sessionDescriptionHandler.peerConnection, session instanceof SIP.Invitation, session.remoteIdentity, () => session.bye());
  });
}

async function onAnswered(connection, isIncoming, identity, hangUp) {
  tell({step: isIncoming ? "replaced" : "answered", shown: identity.uri.user});
  await listen(connection);
  if (calls === 1) {
    hangUp();
    call();
  }
}

async function listen(connection) {
  const speaker = new Audio();
  speaker.srcObject = new MediaStream(connection.getReceivers().map(({track}) => track));
  await speaker.play();
  for (;;) {
    const stats = [...(await connection.getStats()).values()];
    const sound = stats.find(({type, kind}) => type === "inbound-rtp" && kind === "audio");
    // Packets alone might hold silence.
    if (sound && sound.packetsReceived > 50 && sound.totalAudioEnergy > 0) {
      const codec = stats.find(({id}) => id === sound.codecId);
      tell({step: "heard", packets: sound.packetsReceived, codec: codec && codec.mimeType});
      return;
    }
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}
