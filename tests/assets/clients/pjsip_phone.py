"""A softphone or trunk over TLS, made of PJSIP's library pjsua2. It answers every call and sends silence.

Each line of its input is `dial NUMBER`, `hangup` or `status`, and is answered by its state in JSON.
"""

import argparse
import json
import os
import select
import sys

import pjsua2 as pj  # type: ignore[import-not-found]


class Call(pj.Call):  # type: ignore[misc]
    def __init__(self, phone: "Phone", call_id: int = pj.PJSUA_INVALID_ID) -> None:
        super().__init__(phone, call_id)
        self.phone = phone
        self.state = pj.PJSIP_INV_STATE_NULL
        phone.calls.append(self)

    def onCallState(self, _event: object) -> None:
        self.state = self.getInfo().state

    def onCallReplaceRequest(self, event: pj.OnCallReplaceRequestParam) -> None:
        event.newCall = Call(self.phone)

    def received_packets(self) -> int:
        try:
            return int(self.getStreamStat(0).rtcp.rxStat.pkt)
        except pj.Error:
            return 0


class Phone(pj.Account):  # type: ignore[misc]
    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__()
        self.server = f"{options.server}:5061;transport=tls"
        self.calls: list[Call] = []
        config = pj.AccountConfig()
        config.idUri = f"sip:{options.user}@{options.server}"
        config.mediaConfig.transportConfig.boundAddress = options.address
        config.mediaConfig.transportConfig.port = 0
        if options.trunk:
            config.sipConfig.contactForced = f"<sip:{options.address}:5061;transport=tls>"
        else:
            config.regConfig.registrarUri = f"sip:{self.server}"
        if options.retry:
            config.regConfig.firstRetryIntervalSec = options.retry
            config.regConfig.retryIntervalSec = options.retry
            config.regConfig.randomRetryIntervalSec = 0
        self.rings = 0
        self.create(config)

    def onIncomingCall(self, event: pj.OnIncomingCallParam) -> None:
        self.rings += 1
        Call(self, event.callId).answer(audio_only(200))

    def run(self, verb: str, *numbers: str) -> dict[str, int]:
        established = [call for call in self.calls if call.state == pj.PJSIP_INV_STATE_CONFIRMED]
        for number in numbers:
            Call(self).makeCall(f"sip:{number}@{self.server}", audio_only())
        for call in established:
            if verb == "hangup":
                call.hangup(audio_only())
            elif verb == "hold":
                call.setHold(audio_only())
        return {
            "is_registered": self.getInfo().regIsActive,
            "calls": len(established),
            "rings": self.rings,
            "dialogs": len(self.calls),
            "packets": sum(call.received_packets() for call in established if verb == "status"),
        }


def audio_only(status: int = 0) -> pj.CallOpParam:
    parameters = pj.CallOpParam(True)
    parameters.statusCode, parameters.opt.videoCount = status, 0
    return parameters


def start_library(options: argparse.Namespace) -> pj.Endpoint:
    endpoint, config, transport = pj.Endpoint(), pj.EpConfig(), pj.TransportConfig()
    endpoint.libCreate()
    config.uaConfig.threadCnt, config.uaConfig.mainThreadOnly = 0, True
    config.medConfig.clockRate, config.medConfig.ecTailLen, config.medConfig.noVad = 8000, 0, True
    # Without a sound device it sends no RTP.
    config.medConfig.sndAutoCloseTime = -1
    endpoint.libInit(config)
    transport.boundAddress = options.address
    if options.trunk:
        transport.port = 5061
        transport.tlsConfig.certFile = transport.tlsConfig.privKeyFile = options.trunk
    endpoint.transportCreate(pj.PJSIP_TRANSPORT_TLS, transport)
    endpoint.libStart()
    endpoint.audDevManager().setNullDev()
    return endpoint


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in "address", "server", "user":
        parser.add_argument(name)
    parser.add_argument("--trunk", help="listen with this certificate and key, and do not register")
    parser.add_argument("--retry", type=int, help="seconds until it registers again")
    options = parser.parse_args()
    # The library logs to the standard output.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    endpoint = start_library(options)
    phone = Phone(options)
    while True:
        endpoint.libHandleEvents(20)
        if select.select([sys.stdin], [], [], 0)[0]:
            print(json.dumps(phone.run(*input().split())), file=answers, flush=True)


main()
