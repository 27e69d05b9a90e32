//! Packet filters, for faults that affect only some of a link's traffic.

use std::collections::BTreeSet;
use std::ops::Range;

const ETHERNET_HEADER_BYTES: usize = 14;
// Offsets in a frame whose IPv4 header has no options.
const IP_LENGTH: Range<usize> = 16..18;
const IP_PROTOCOL: usize = 23;
const IP_CHECKSUM: Range<usize> = 24..26;
const IP_ADDRESSES: Range<usize> = 26..34;
const TCP_HEADER: Range<usize> = 34..54;
const TCP_PORTS: Range<usize> = 34..38;
const TCP_DESTINATION_PORT: Range<usize> = 36..38;
const TCP_SEQUENCE: Range<usize> = 38..42;
const TCP_ACKNOWLEDGMENT: Range<usize> = 42..46;
const TCP_DATA_OFFSET: usize = 46;
const TCP_FLAGS: usize = 47;
const TCP_CHECKSUM: Range<usize> = 50..52;

const TCP: u8 = 6;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// A rule for the IPv4 packets on one directed link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Filter {
    /// Drops packets of more than this many bytes, as a path with a wrong MTU does.
    DropLargerThan(usize),
    /// Drops TCP segments to this port, as a firewall does.
    DropToPort(u16),
    /// Refuses new TCP connections to this port, as if nothing listened on it.
    RefusePort(u16),
    /// Drops the segments of TCP connections that are older than the filter, as a stateful firewall
    /// does after it has lost its table.
    ForgetConnections,
}

/// A [`Filter`] that is in effect on a link.
#[derive(Debug)]
pub(super) struct ActiveFilter {
    pub(super) filter: Filter,
    /// The source and destination ports of each connection whose SYN has passed.
    opened: BTreeSet<Vec<u8>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Pass,
    Drop { reply: Option<Vec<u8>> },
}

impl ActiveFilter {
    pub(super) fn new(filter: Filter) -> Self {
        let opened = BTreeSet::new();
        Self { filter, opened }
    }

    /// Decides the fate of an Ethernet frame that holds an IPv4 packet.
    pub(super) fn apply(&mut self, frame: &[u8]) -> Verdict {
        let is_tcp = frame.len() >= TCP_HEADER.end && frame[IP_PROTOCOL] == TCP;
        let is_to = |port: u16| is_tcp && frame[TCP_DESTINATION_PORT] == port.to_be_bytes();
        let reply = match self.filter {
            Filter::DropLargerThan(bytes) if frame.len() > ETHERNET_HEADER_BYTES + bytes => None,
            Filter::DropToPort(port) if is_to(port) => None,
            Filter::RefusePort(port) if is_to(port) && frame[TCP_FLAGS] & (SYN | ACK) == SYN => {
                Some(refusal(frame))
            }
            Filter::ForgetConnections if is_tcp && frame[TCP_FLAGS] & SYN != 0 => {
                self.opened.insert(frame[TCP_PORTS].to_vec());
                return Verdict::Pass;
            }
            Filter::ForgetConnections if is_tcp && !self.opened.contains(&frame[TCP_PORTS]) => None,
            _ => return Verdict::Pass,
        };
        Verdict::Drop { reply }
    }
}

/// Builds the RST segment with which a closed port responds to `syn`.
fn refusal(syn: &[u8]) -> Vec<u8> {
    let mut frame = syn[..TCP_HEADER.end].to_vec();
    // Swap the source and the destination in all three headers.
    frame[..12].rotate_left(6);
    frame[IP_ADDRESSES].rotate_left(4);
    frame[TCP_PORTS].rotate_left(2);

    let length = (TCP_HEADER.end - ETHERNET_HEADER_BYTES) as u16;
    frame[IP_LENGTH].copy_from_slice(&length.to_be_bytes());
    frame[IP_CHECKSUM].fill(0);
    let sum = checksum(&frame[ETHERNET_HEADER_BYTES..TCP_HEADER.start]);
    frame[IP_CHECKSUM].copy_from_slice(&sum);

    let sequence = u32::from_be_bytes(syn[TCP_SEQUENCE].try_into().expect("it has four bytes"));
    frame[TCP_SEQUENCE.start..].fill(0);
    frame[TCP_ACKNOWLEDGMENT].copy_from_slice(&sequence.wrapping_add(1).to_be_bytes());
    frame[TCP_DATA_OFFSET] = (TCP_HEADER.len() as u8 / 4) << 4;
    frame[TCP_FLAGS] = RST | ACK;
    let pseudo_header = [0, TCP, 0, TCP_HEADER.len() as u8];
    let sum = checksum(&[&frame[IP_ADDRESSES], &pseudo_header, &frame[TCP_HEADER]].concat());
    frame[TCP_CHECKSUM].copy_from_slice(&sum);
    frame
}

/// Computes the Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.as_chunks().0.iter().map(|it| u16::from_be_bytes(*it));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(byte).collect()
    }

    /// A SYN to the closed port 2380, captured on Linux, and the kernel's response.
    const CAPTURE: [&str; 2] = [
        "00000000000000000000000008004500003c03624000400639577f0000017f0000029b26094c8363\
         17f800000000a002ffd7fe3100000204ffd70402080aa247e24d000000000103030a",
        "0000000000000000000000000800450000280000400040063ccd7f0000027f000001094c9b260000\
         0000836317f95014000071fe0000",
    ];

    #[test]
    fn refusal_matches_the_kernels() {
        let [syn, reset] = CAPTURE.map(bytes);
        let mut filter = ActiveFilter::new(Filter::RefusePort(2380));
        let Verdict::Drop { reply: Some(reply) } = filter.apply(&syn) else {
            panic!("the connection was not refused");
        };
        assert_eq!(reply[IP_CHECKSUM.end..], reset[IP_CHECKSUM.end..]);
        let ip_header = &reply[ETHERNET_HEADER_BYTES..TCP_HEADER.start];
        assert_eq!(checksum(ip_header), [0, 0]);
    }

    #[test]
    fn filters_drop_only_matching_packets() {
        let syn = bytes(CAPTURE[0]);
        let length = syn.len() - ETHERNET_HEADER_BYTES;
        for filter in [Filter::DropToPort(2380), Filter::DropLargerThan(length - 1)] {
            let verdict = ActiveFilter::new(filter).apply(&syn);
            assert_eq!(verdict, Verdict::Drop { reply: None });
        }
        for filter in [
            Filter::DropToPort(2379),
            Filter::RefusePort(2379),
            Filter::DropLargerThan(length),
        ] {
            assert_eq!(ActiveFilter::new(filter).apply(&syn), Verdict::Pass);
        }
    }

    #[test]
    fn only_connections_that_open_after_the_filter_are_not_forgotten() {
        let [syn, other_connection] = CAPTURE.map(bytes);
        let mut data = syn.clone();
        data[TCP_FLAGS] = ACK;
        let dropped = Verdict::Drop { reply: None };
        let mut filter = ActiveFilter::new(Filter::ForgetConnections);
        assert_eq!(filter.apply(&data), dropped);
        assert_eq!(filter.apply(&syn), Verdict::Pass);
        assert_eq!(filter.apply(&data), Verdict::Pass);
        assert_eq!(filter.apply(&other_connection), dropped);
    }
}
