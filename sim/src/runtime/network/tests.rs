//! Tests of message ordering, loss, partitions and bandwidth limits.

use super::*;

const RELIABLE: NetworkOptions = NetworkOptions {
    delay_ns: 1_000_000,
    loss_ppm: 0,
    repeat_ppm: 0,
    overtake_ppm: 0,
    hold: false,
    bandwidth: 0,
    queue_max: u32::MAX,
};
const A: MemberId = MemberId(1);
const B: MemberId = MemberId(2);

fn message(kind: MessageType, index: u64) -> Message {
    Message {
        r#type: kind as i32,
        index,
        ..Message::default()
    }
}

/// Sends 200 messages, one per microsecond. Returns their (arrival time, index) pairs in
/// arrival order, and the network's counters.
fn exchange(options: NetworkOptions, kind: MessageType) -> (Vec<(u64, u64)>, NetworkCounts) {
    let mut network = Network::new(5, options);
    let mut arrivals = Vec::new();
    for index in 0..200 {
        let sent = network.send(index * 1000, A, B, &message(kind, index));
        for delivery in [sent.first, sent.again].into_iter().flatten() {
            let at_ns = delivery.at_ns;
            let arrived = network.arrive(delivery).unwrap();
            arrivals.push((at_ns, arrived.index));
        }
    }
    arrivals.sort_unstable();
    (arrivals, network.counts())
}

fn indexes(arrivals: &[(u64, u64)]) -> Vec<u64> {
    arrivals.iter().map(|&(_, index)| index).collect()
}

#[test]
fn lane_delivers_in_order() {
    let (arrivals, _) = exchange(RELIABLE, MessageType::MsgApp);
    assert_eq!(indexes(&arrivals), (0..200).collect::<Vec<_>>());
}

#[test]
fn messages_are_reordered_when_enabled() {
    let options = NetworkOptions {
        overtake_ppm: 500_000,
        ..RELIABLE
    };
    let (arrivals, counts) = exchange(options, MessageType::MsgApp);
    assert!(!indexes(&arrivals).is_sorted());
    assert!(counts.overtaken > 0);
}

#[test]
fn loss_and_duplication_match_the_configured_rates() {
    let options = NetworkOptions {
        loss_ppm: 300_000,
        repeat_ppm: 300_000,
        ..RELIABLE
    };
    let (arrivals, counts) = exchange(options, MessageType::MsgHeartbeat);
    assert!((30..90).contains(&counts.lost), "{counts:?}");
    assert!((20..80).contains(&counts.repeated), "{counts:?}");
    assert_eq!(
        arrivals.len() as u64,
        counts.sent - counts.lost + counts.repeated
    );
}

#[test]
fn proposals_are_never_duplicated() {
    let options = NetworkOptions {
        repeat_ppm: 1_000_000,
        ..RELIABLE
    };
    let (arrivals, _) = exchange(options, MessageType::MsgProp);
    assert_eq!(arrivals.len(), 200);
}

#[test]
fn cut_is_one_way_and_drops_messages_in_flight() {
    let mut network = Network::new(1, RELIABLE);
    let ping = message(MessageType::MsgHeartbeat, 0);
    let in_flight = network.send(0, A, B, &ping).first.unwrap();
    network.add_fault(0, A, B, LinkFault::Cut);
    assert_eq!(network.arrive(in_flight), None);
    assert_eq!(network.send(0, A, B, &ping).first, None);
    assert!(network.send(0, B, A, &ping).first.is_some());
    assert_eq!(network.heal(5), []);
    assert!(network.send(0, A, B, &ping).first.is_some());
    assert_eq!(network.counts().cut, 2);
}

#[test]
fn held_messages_arrive_after_healing() {
    let mut network = Network::new(
        1,
        NetworkOptions {
            hold: true,
            ..RELIABLE
        },
    );
    network.add_fault(0, A, B, LinkFault::Cut);
    let ping = message(MessageType::MsgHeartbeat, 3);
    assert_eq!(network.send(0, A, B, &ping).first, None);
    let held = network.heal(1_000_000_000).pop().unwrap();
    assert!(held.at_ns > 1_000_000_000);
    assert_eq!(network.arrive(held).unwrap().index, 3);
}

#[test]
fn overlapping_cuts_end_independently() {
    let mut network = Network::new(1, RELIABLE);
    network.add_fault(1, A, B, LinkFault::Cut);
    network.add_fault(2, A, B, LinkFault::Cut);
    network.end_fault(0, 1);
    assert!(network.is_cut(A, B));
    network.end_fault(0, 2);
    assert!(!network.is_cut(A, B));
}

#[test]
fn full_lane_rejects_until_a_message_arrives() {
    let options = NetworkOptions {
        queue_max: 2,
        ..RELIABLE
    };
    let mut network = Network::new(1, options);
    let ping = message(MessageType::MsgHeartbeat, 0);
    let first = network.send(0, A, B, &ping).first.unwrap();
    assert!(!network.send(0, A, B, &ping).is_refused);
    assert!(network.send(0, A, B, &ping).is_refused);
    assert!(
        !network
            .send(0, A, B, &message(MessageType::MsgApp, 0))
            .is_refused
    );
    network.arrive(first).unwrap();
    assert!(!network.send(0, A, B, &ping).is_refused);
}

#[test]
fn bandwidth_limit_delays_messages() {
    let mut network = Network::new(1, RELIABLE);
    network.add_fault(0, A, B, LinkFault::Narrow(100));
    let ping = message(MessageType::MsgHeartbeat, 7);
    let length = ping.encoded_len() as u64;
    let last = (0..10).map(|_| network.send(0, A, B, &ping).first.unwrap().at_ns);
    assert!(last.max().unwrap() >= 10 * length * 1_000_000_000 / 100);
    assert_eq!(network.counts().queued, 9);
}

#[test]
fn transmission_time_is_capped() {
    let mut network = Network::new(1, RELIABLE);
    network.add_fault(0, A, B, LinkFault::Narrow(1));
    let ping = message(MessageType::MsgHeartbeat, 7);
    let at_ns = network.send(0, A, B, &ping).first.unwrap().at_ns;
    assert!((WAIT_NS_MAX..2 * WAIT_NS_MAX).contains(&at_ns));
}

#[test]
fn bandwidth_limit_rejects_messages_that_would_wait_too_long() {
    let mut network = Network::new(1, RELIABLE);
    network.add_fault(0, A, B, LinkFault::Narrow(100));
    let ping = message(MessageType::MsgHeartbeat, 7);
    let sent: Vec<_> = (0..100).map(|_| network.send(0, A, B, &ping)).collect();
    assert!(sent[0].first.is_some());
    assert!(sent[99].is_refused);
    let last = sent
        .iter()
        .filter_map(|it| it.first.as_ref())
        .map(|it| it.at_ns);
    assert!(last.max().unwrap() < 2 * WAIT_NS_MAX);
}

#[test]
fn reset_drops_only_messages_in_flight() {
    let mut network = Network::new(1, RELIABLE);
    let ping = message(MessageType::MsgHeartbeat, 1);
    let lost = network.send(0, A, B, &ping).first.unwrap();
    assert_eq!(network.reset(B, A), 1);
    let kept = network.send(0, A, B, &ping).first.unwrap();
    assert_eq!(network.arrive(lost), None);
    assert!(network.arrive(kept).is_some());
    assert_eq!(network.counts().reset, 1);
}
