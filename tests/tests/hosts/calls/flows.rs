//! Whole flows of calls with a kill of Asterisk between two steps, judged against the same flow without the kill.

use pbx_tests::call_flows::Step::{
    Answer, AttendedTransfer, BlindTransfer, Consult, Dial, HangUp, Hold, TransferInConsultation,
};
use pbx_tests::call_flows::Target::{Extension, Queue, RingGroup};
use pbx_tests::call_flows::{Entry, Flow, Route, Transport, compare, generate};

mod extended {
    use pbx_tests::call_flows::Role;
    use pbx_tests::call_flows::Step::{Pay, PayAndWait, Resume};
    use pbx_tests::call_flows::Target::{
        Conference, FreeQueue, Page, Park, ParkingExtension, Payment, Pickup, Unpark,
    };

    use super::*;

    #[test]
    fn callers_who_were_handed_to_applications_are_the_same_after_a_kill() {
        let flows = [
            (
                ParkingExtension,
                vec![HangUp(2), Dial(2, Unpark), HangUp(2)],
            ),
            (
                Conference(Role::Member, Entry::Direct),
                vec![HangUp(2), HangUp(4)],
            ),
            (
                Queue(2, Entry::Direct),
                vec![HangUp(2), Answer(2), HangUp(4)],
            ),
        ];
        let flows = flows.map(|(target, after)| Flow {
            name: format!("{target:?}"),
            transport: Transport::Udp,
            acts_in_gap: false,
            before: vec![
                Dial(4, Extension(1, Route::Plain)),
                Answer(1),
                Dial(2, Extension(3, Route::Plain)),
                Answer(3),
                Hold(1),
                Consult(1, target),
                AttendedTransfer(1),
            ],
            after,
        });
        compare("handed", &flows).unwrap();
    }

    #[test]
    fn callers_who_wait_or_ring_are_the_same_after_a_kill() {
        let rings = |route| vec![Dial(4, Extension(1, route))];
        let waits = vec![
            Dial(2, FreeQueue(1)),
            Answer(1),
            Dial(4, FreeQueue(1)),
            Dial(3, Queue(1, Entry::Direct)),
        ];
        let flows = [
            (rings(Route::Plain), true, vec![Answer(1), HangUp(1)]),
            (
                rings(Route::AnsweredFirst),
                true,
                vec![Answer(1), HangUp(4)],
            ),
            (rings(Route::FollowMe), true, vec![Answer(1), HangUp(4)]),
            (rings(Route::Plain), true, vec![HangUp(4)]),
            (
                waits,
                false,
                vec![HangUp(2), Answer(1), HangUp(4), Answer(1), HangUp(3)],
            ),
        ];
        let flows = flows.map(|(before, acts_in_gap, after)| Flow {
            name: "unanswered".into(),
            transport: Transport::Udp,
            before,
            after,
            acts_in_gap,
        });
        compare("waits", &flows).unwrap();
    }

    #[test]
    fn ten_generated_flows_are_the_same_after_a_kill() {
        compare("flows", &generate(0..10).unwrap()).unwrap();
    }

    /// The order of a queue, an account code after an answer in the gap and after a transfer, variables after a pickup, and busy agents whose calls are back late.
    #[test]
    fn flows_that_have_found_faults_are_the_same_after_a_kill() {
        let waits_for_marked = Conference(Role::WaitsForMarked, Entry::Local);
        let muted = Conference(Role::StartsMuted, Entry::Direct);
        #[rustfmt::skip]
        let flows = [
            (Transport::Udp, true,
             vec![Dial(2, waits_for_marked), Dial(4, muted), Dial(3, Queue(2, Entry::Local)), Dial(1, FreeQueue(2))],
             vec![HangUp(2), Answer(2), HangUp(1), HangUp(4), HangUp(3)]),
            (Transport::Udp, true,
             vec![Dial(1, RingGroup(3, 4)), Answer(4), Dial(2, Extension(3, Route::AnsweredFirst)), Hold(4)],
             vec![Answer(3), BlindTransfer(2, muted), Consult(4, Extension(2, Route::Plain)), Answer(2), AttendedTransfer(4), HangUp(3), HangUp(1)]),
            (Transport::Udp, false,
             vec![Dial(1, Extension(3, Route::AnsweredFirst)), Dial(4, Pickup(3)), Dial(3, Extension(2, Route::Forwarded)), Answer(2), Hold(2),
                  Consult(2, Queue(1, Entry::Local)), TransferInConsultation(2)],
             vec![HangUp(3), HangUp(4)]),
            (Transport::Udp, false,
             vec![Dial(1, Extension(3, Route::Plain)), Dial(4, Pickup(3)), Dial(2, Extension(3, Route::FollowMe)), BlindTransfer(1, waits_for_marked)],
             vec![Answer(3), Hold(3), Resume(3), HangUp(2), HangUp(4)]),
            (Transport::Udp, true,
             vec![Dial(1, Extension(3, Route::FollowMe)), Answer(3), Dial(2, Queue(1, Entry::Local)), BlindTransfer(3, Extension(4, Route::Recorded))],
             vec![Answer(4), HangUp(2), BlindTransfer(1, Conference(Role::WaitsForMarked, Entry::Direct)), HangUp(4)]),
            (Transport::Udp, true,
             vec![Dial(2, Extension(4, Route::Plain)), Answer(4), Dial(1, Queue(2, Entry::Local)), Dial(3, Queue(1, Entry::Local)), Hold(2),
                  Consult(2, waits_for_marked), AttendedTransfer(2)],
             vec![Answer(2), HangUp(2), Answer(1), HangUp(1), HangUp(4)]),
            (Transport::Udp, false,
             vec![Dial(2, Queue(1, Entry::Direct)), Answer(1)],
             vec![Hold(1), Dial(4, Extension(3, Route::Plain)), Consult(1, Payment), TransferInConsultation(1), Dial(1, FreeQueue(2)), Answer(3), HangUp(1), HangUp(3), HangUp(2)]),
            (Transport::Udp, false,
             vec![Dial(3, Queue(2, Entry::Local)), Answer(2), Hold(2), Consult(2, Payment)],
             vec![TransferInConsultation(2), Dial(4, Payment), Pay(4), HangUp(4), HangUp(3)]),
            (Transport::Udp, false,
             vec![Dial(3, Extension(2, Route::Plain)), Answer(2), BlindTransfer(3, Park), Dial(3, Unpark)],
             vec![BlindTransfer(2, waits_for_marked), HangUp(3)]),
            (Transport::Udp, true,
             vec![Dial(2, Extension(4, Route::FollowMe)), Dial(3, FreeQueue(2))],
             vec![Answer(4), HangUp(3), HangUp(2)]),
            (Transport::Tcp, false,
             vec![Dial(1, Extension(3, Route::Plain)), Dial(2, FreeQueue(1)), Dial(4, Pickup(3))],
             vec![BlindTransfer(1, ParkingExtension), Dial(3, Unpark), Answer(1), BlindTransfer(3, Queue(2, Entry::Direct)), HangUp(1), Answer(2), HangUp(4)]),
        ];
        let flows = flows.map(|(transport, acts_in_gap, before, after)| Flow {
            name: "once wrong".into(),
            transport,
            before,
            after,
            acts_in_gap,
        });
        compare("seeds", &flows).unwrap();
    }

    /// Their `h` and recordings, handlers at a hangup in the gap, and the record of a phone that has fetched a call.
    #[test]
    fn calls_through_local_channels_are_the_same_after_a_kill() {
        #[rustfmt::skip]
        let flows = [
            (false, vec![Dial(2, Queue(1, Entry::Local)), Answer(1), Hold(1), Consult(1, Payment), AttendedTransfer(1)], vec![Pay(2), HangUp(2)]),
            (false, vec![Dial(1, RingGroup(2, 3)), Answer(2)], vec![BlindTransfer(2, Payment), HangUp(1)]),
            (true, vec![Dial(4, Queue(2, Entry::Local)), Answer(2)], vec![HangUp(2)]),
            (false, vec![Dial(1, Extension(3, Route::FollowMe)), Answer(3)], vec![BlindTransfer(1, Extension(2, Route::Recorded)), Answer(2), HangUp(2)]),
            (false, vec![Dial(2, Extension(1, Route::FollowMe)), Answer(1), BlindTransfer(2, ParkingExtension)],
             vec![Dial(4, Unpark), BlindTransfer(1, Extension(2, Route::FollowMe)), Answer(2), HangUp(2)]),
            (false, vec![Dial(4, Extension(1, Route::Plain)), Answer(1), Hold(1), Consult(1, Extension(3, Route::FollowMe)), Answer(3)], vec![AttendedTransfer(1), HangUp(3)]),
            (false, vec![Dial(2, Extension(4, Route::Plain)), Answer(4), BlindTransfer(2, ParkingExtension), Dial(1, Unpark), BlindTransfer(4, ParkingExtension)],
             vec![Dial(4, Unpark), HangUp(4)]),
        ];
        let flows = flows.map(|(acts_in_gap, before, after)| Flow {
            name: "through Local channels".into(),
            transport: Transport::Udp,
            before,
            after,
            acts_in_gap,
        });
        compare("locals", &flows).unwrap();
    }

    #[test]
    fn payments_pages_and_withheld_numbers_are_the_same_after_a_kill() {
        let flows = [
            (vec![Dial(4, Payment)], vec![Pay(4), HangUp(4)]),
            (vec![Dial(4, Payment), Pay(4)], vec![Pay(4), HangUp(4)]),
            (vec![Dial(4, Payment), PayAndWait(4)], vec![HangUp(4)]),
            (vec![Dial(1, Page(2)), Answer(2)], vec![HangUp(1)]),
            (
                vec![Dial(2, Extension(4, Route::FollowMe)), Answer(4)],
                vec![
                    BlindTransfer(4, Extension(1, Route::Plain)),
                    Answer(1),
                    HangUp(1),
                ],
            ),
            (
                vec![Dial(3, Extension(4, Route::FollowMe)), Answer(4)],
                vec![
                    BlindTransfer(4, Extension(1, Route::Plain)),
                    Answer(1),
                    HangUp(1),
                ],
            ),
            (
                vec![
                    Dial(1, Extension(2, Route::Plain)),
                    Answer(2),
                    BlindTransfer(1, Extension(3, Route::Plain)),
                    Answer(3),
                ],
                vec![HangUp(3)],
            ),
        ];
        let flows = flows.map(|(before, after)| Flow {
            name: "effects".into(),
            transport: Transport::Udp,
            before,
            after,
            acts_in_gap: false,
        });
        compare("effects", &flows).unwrap();
    }

    #[test]
    fn thirty_more_generated_flows_are_the_same_after_a_kill() {
        compare("flows30", &generate(10..41).unwrap()).unwrap();
    }

    /// The dialplan is `tests/src/call_flows/asterisk/extensions.conf`.
    #[test]
    fn calls_in_a_dialplan_in_the_style_of_freepbx_are_the_same_after_a_kill() {
        let flows = [
            Flow {
                name: "a ring group and follow-me".into(),
                transport: Transport::Udp,
                acts_in_gap: false,
                before: vec![
                    Dial(4, RingGroup(1, 2)),
                    Answer(1),
                    Dial(3, Extension(2, Route::FollowMe)),
                    Answer(2),
                ],
                after: vec![
                    HangUp(3),
                    BlindTransfer(1, Extension(3, Route::Plain)),
                    Answer(3),
                    HangUp(4),
                ],
            },
            Flow {
                name: "an agent behind Local channels, and a caller who waits".into(),
                transport: Transport::Udp,
                acts_in_gap: false,
                before: vec![
                    Dial(4, Queue(2, Entry::Direct)),
                    Answer(2),
                    Dial(3, Queue(2, Entry::Direct)),
                ],
                after: vec![HangUp(4), Answer(2), HangUp(2)],
            },
            Flow {
                name: "an attended transfer of two recovered calls".into(),
                transport: Transport::Udp,
                acts_in_gap: false,
                before: vec![
                    Dial(1, Extension(2, Route::Plain)),
                    Answer(2),
                    Hold(1),
                    Consult(1, Extension(3, Route::Plain)),
                    Answer(3),
                ],
                after: vec![AttendedTransfer(1), HangUp(2)],
            },
            Flow {
                name: "a recovered call is transferred by a REFER in a new call".into(),
                transport: Transport::Udp,
                acts_in_gap: false,
                before: vec![Dial(4, Extension(1, Route::Plain)), Answer(1)],
                after: vec![
                    Hold(1),
                    Consult(1, Extension(3, Route::Plain)),
                    Answer(3),
                    TransferInConsultation(1),
                    HangUp(3),
                ],
            },
        ];
        compare("styled", &[&flows[..], &generate(0..2).unwrap()].concat()).unwrap();
    }
}
