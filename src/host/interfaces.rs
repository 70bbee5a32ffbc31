//! Finds this host's network interfaces.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;

/// The name of the interface that has `address`, as it is in `/sys/class/net`.
#[must_use]
pub fn interface_with(address: IpAddr) -> Option<String> {
    let found = getifaddrs().ok()?.find(|interface| {
        let own = interface.address.as_ref();
        let four = own
            .and_then(|it| it.as_sockaddr_in())
            .map(|it| IpAddr::V4(it.ip()));
        let six = own
            .and_then(|it| it.as_sockaddr_in6())
            .map(|it| IpAddr::V6(it.ip()));
        four.or(six) == Some(address)
    });
    // The label of an alias, such as `eth0:1`, names no interface.
    Some(found?.interface_name.split(':').next()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_of_an_address_is_found() {
        assert!(interface_with(IpAddr::from([127, 0, 0, 1])).is_some());
        assert_eq!(interface_with(IpAddr::from([192, 0, 2, 1])), None);
    }
}
