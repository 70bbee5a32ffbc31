//! Pins the bytes of the requests. After an upgrade, a daemon must match the rules and routes that the previous version
//! has added. Each line is a header or an attribute, as a little-endian host sends it.

use netlink_packet_core::Emitable;

use super::*;

const INDEX: u32 = 7;

fn address(ip: &str, prefix_len: u8) -> Address {
    Address {
        ip: ip.parse().unwrap(),
        prefix_len,
        interface: "eth0".to_owned(),
        mac: None,
    }
}

#[track_caller]
fn assert_hex(bytes: &[u8], lines: &[&str]) {
    let hex = |word: &[u8]| String::from_iter(word.iter().map(|byte| format!("{byte:02x}")));
    let words = Vec::from_iter(bytes.chunks(4).map(hex));
    assert_eq!(words.join(" "), lines.join(" "));
}

#[track_caller]
fn assert_payload(message: &impl Emitable, lines: &[&str]) {
    let mut bytes = vec![0; message.buffer_len()];
    message.emit(&mut bytes);
    assert_hex(&bytes, lines);
}

#[test]
fn an_ipv4_address_has_the_metric_and_may_lack_a_prefix_route() {
    for (has_prefix_route, flags) in [(true, "08000800 00000000"), (false, "08000800 00020000")] {
        assert_payload(
            &floating_address_message(INDEX, &address("10.0.0.50", 24), has_prefix_route),
            &[
                "02180000 07000000", // ifaddrmsg
                "08000200 0a000032", // IFA_LOCAL
                "08000100 0a000032", // IFA_ADDRESS
                "08000900 00100000", // IFA_RT_PRIORITY
                flags,
            ],
        );
    }
}

#[test]
fn an_ipv6_address_is_deprecated_and_skips_duplicate_detection() {
    assert_payload(
        &floating_address_message(INDEX, &address("fd00::50", 64), true),
        &[
            "0a400000 07000000",                            // ifaddrmsg
            "14000200 fd000000 00000000 00000000 00000050", // IFA_LOCAL
            "14000100 fd000000 00000000 00000000 00000050", // IFA_ADDRESS
            "08000900 00100000",                            // IFA_RT_PRIORITY
            "14000600 00000000 ffffffff 00000000 00000000", // IFA_CACHEINFO
            "08000800 02000000",                            // IFA_FLAGS
        ],
    );
}

#[test]
fn a_route_and_its_rule_name_the_table_of_the_address() {
    let ip = "10.0.0.50".parse().unwrap();
    assert_payload(
        &route_message(ip, Some(INDEX)),
        &[
            "02000000 0004fd01 00000000", // rtmsg
            "08000f00 e6329cd0",          // RTA_TABLE
            "08000400 07000000",          // RTA_OIF
        ],
    );
    assert_payload(
        &rule_message(ip, Some(24)),
        &[
            "02182000 00000001 00000000", // fib_rule_hdr
            "08000200 0a000032",          // FRA_SRC
            "08000100 0a000032",          // FRA_DST
            "08000600 bc7f0000",          // FRA_PRIORITY
            "08000f00 e6329cd0",          // FRA_TABLE
        ],
    );
}

#[test]
fn a_route_and_its_rule_are_deleted_without_device_and_network() {
    let ip = "fd00::50".parse().unwrap();
    assert_payload(
        &route_message(ip, None),
        &[
            "0a000000 0004fd01 00000000", // rtmsg
            "08000f00 ce507bfd",          // RTA_TABLE
        ],
    );
    assert_payload(
        &rule_message(ip, None),
        &[
            "0a008000 00000001 00000000",                   // fib_rule_hdr
            "14000200 fd000000 00000000 00000000 00000050", // FRA_SRC
            "08000600 bc7f0000",                            // FRA_PRIORITY
            "08000f00 ce507bfd",                            // FRA_TABLE
        ],
    );
}

#[test]
fn a_macvlan_device_is_created_down_and_in_bridge_mode() {
    let message = macvlan_message("tb0", INDEX, Mac([2, 0, 0, 0, 1, 0x50]));
    assert_hex(
        &encode(NewLink(message), NLM_F_ACK | CREATE),
        &[
            "58000000 10000506 00000000 00000000", // nlmsghdr
            "00000000 00000000 00000000 00000000", // ifinfomsg
            "08000300 74623000",                   // IFLA_IFNAME
            "08000500 07000000",                   // IFLA_LINK
            "0a000100 02000000 01500000",          // IFLA_ADDRESS
            "1c001200",                            // IFLA_LINKINFO
            "0c000100 6d616376 6c616e00",          // IFLA_INFO_KIND
            "0c000200 08000100 04000000",          // IFLA_INFO_DATA
        ],
    );
}

#[test]
fn setting_a_device_up_changes_no_other_flag() {
    let ifinfomsg = "00000000 07000000 01000000 01000000";
    assert_payload(&link_message(INDEX, LinkFlags::Up), &[ifinfomsg]);
}

#[test]
fn a_status_is_zero_or_a_negative_errno() {
    assert_eq!(status_of(&0_i32.to_le_bytes()), Ok(()));
    assert_eq!(status_of(&(-17_i32).to_le_bytes()), Err(Errno::EEXIST));
    assert_eq!(status_of(&[]), Err(Errno::EBADMSG));
}
