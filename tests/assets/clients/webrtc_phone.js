// A phone in a browser's page, made with the library JsSIP, unmodified: registers, calls an extension that echoes, listens until sound
// has come back, hangs up, calls again, and stays in that call, also when an INVITE replaces it.
// Each step is a line of JSON in the console, after "phone: ".
// The page's address has the server, the user and the password after its "#".
"use strict";

const [server, user, password, extension] = decodeURIComponent(location.hash.slice(1)).split(" ");
const domain = new URL(server).hostname;
const tell = (step) => console.log(`phone: ${JSON.stringify(step)}`);

const phone = new JsSIP.UA({
  sockets: [new JsSIP.WebSocketInterface(server)],
  uri: `sip:${user}@${domain}`,
  password,
  session_timers: false,
  connection_recovery_min_interval: 1,
  connection_recovery_max_interval: 2,
});
let hasCalled = false;
phone.on("disconnected", () => tell({step: "disconnected"}));
phone.on("registrationFailed", ({cause}) => tell({step: "refused", cause}));
phone.on("registered", () => {
  tell({step: "registered"});
  if (!hasCalled) {
    hasCalled = true;
    call((session) => { session.terminate(); call(() => {}); });
  }
});
phone.on("newRTCSession", ({session}) => follow(session));
phone.start();

function follow(session) {
  session.on("replaces", ({accept}) => accept((next) => {
    next.on("confirmed", () => { tell({step: "replaced", shown: next.remote_identity.uri.user}); listen(next); });
    next.answer({mediaConstraints: {audio: true, video: false}});
  }));
}

function call(afterwards) {
  const session = phone.call(`sip:${extension}@${domain}`, {
    mediaConstraints: {audio: true, video: false},
    eventHandlers: {
      confirmed: () => { tell({step: "answered"}); listen(session).then(() => afterwards(session)); },
      failed: ({cause}) => tell({step: "failed", cause}),
      ended: ({cause}) => tell({step: "ended", cause}),
    },
  });
}

async function listen(session) {
  const speaker = new Audio();
  speaker.srcObject = new MediaStream(session.connection.getReceivers().map(({track}) => track));
  await speaker.play();
  for (;;) {
    const stats = [...(await session.connection.getStats()).values()];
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
