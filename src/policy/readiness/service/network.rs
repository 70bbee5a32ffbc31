//! Checks whether clients could reach a service's *floating address* (an IP address that fails over with it) on this
//! host, and plans how to add it without disturbing the host's own traffic.
//!
//! For example, an address on a bridge whose uplink has no carrier can be added without an error, but no client reaches
//! it. [`Network::check`] finds such faults in a snapshot of the host's interfaces and sysctls. [`Network::plan`]
//! chooses the routes that the address needs, and says whether it has to be added or replaced. Neither does I/O.
//!
//! An address with a `mac` of its own is put on a macvlan device above the configured interface, so that its MAC
//! address fails over too.

use core::net::IpAddr;

use super::Effect;

/// The kernel's limit for devices on top of each other.
const NESTING_MAX: u8 = 8;

/// An address with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    /// The address.
    pub ip: IpAddr,
    /// The prefix length in bits.
    pub len: u8,
}

impl Cidr {
    fn contains(self, ip: IpAddr) -> bool {
        let common = match (self.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= self.len.into()
    }

    fn is_broadcast(self) -> bool {
        matches!(self.ip, IpAddr::V4(ip) if self.len < 31 && ip.to_bits().trailing_ones() + u32::from(self.len) >= 32)
    }
}

/// An address of a service.
#[derive(Clone, Debug)]
pub struct FloatingAddress {
    /// The address and its prefix length.
    pub cidr: Cidr,
    /// The configured interface.
    pub interface: String,
    /// The device that gets the address: `interface`, or with `mac` a macvlan device above it.
    pub device: String,
    /// The service's own MAC address, if it has one.
    pub mac: Option<[u8; 6]>,
}

/// The interfaces of a host.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// All interfaces.
    pub links: Vec<Link>,
    /// The sysctls under `conf/all`. For IPv4 the kernel takes the higher of this value and that of the interface.
    pub all: Sysctls,
}

/// One network interface.
#[derive(Clone, Debug, Default)]
pub struct Link {
    /// The kernel's interface index.
    pub index: u32,
    /// The name of the interface.
    pub name: String,
    /// The type of the device.
    pub kind: LinkKind,
    /// Whether it is up and has a carrier.
    pub state: LinkState,
    /// Its MAC address; `None` if it is not an Ethernet device.
    pub mac: Option<[u8; 6]>,
    /// ARP is disabled on it.
    pub is_arp_off: bool,
    /// Index of the bridge, bond or VRF that it belongs to.
    pub master: Option<u32>,
    /// Its addresses, in the order in which the kernel tries them as the source of an IPv4 packet.
    pub addresses: Vec<Assigned>,
    /// Its own sysctls.
    pub sysctls: Sysctls,
}

/// The type of an interface, as far as the checks depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkKind {
    /// A bridge.
    Bridge,
    /// A virtual routing and forwarding device.
    Vrf,
    /// A VLAN or macvlan device, and the index of its parent.
    Above(u32),
    /// A tap device, usually of a guest.
    Tap,
    /// One end of a veth pair, usually of a container.
    Veth,
    /// Loopback or dummy.
    Internal,
    /// Any other device, such as a physical port or a bond.
    #[default]
    Other,
}

/// The state of an interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    /// Administratively down.
    Down,
    /// Up, but without a carrier.
    NoCarrier,
    /// Up, with a carrier.
    #[default]
    Up,
}

/// An address that an interface has.
#[derive(Clone, Copy, Debug)]
pub struct Assigned {
    /// The address and its prefix length.
    pub cidr: Cidr,
    /// It belongs to a service, not to the host.
    pub is_floating: bool,
    /// The kernel has added a route to its network.
    pub has_prefix_route: bool,
}

/// The kernel's network settings for one interface, or for `all`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sysctls {
    /// `arp_ignore`: which ARP requests for local addresses are answered.
    pub arp_ignore: i32,
    /// `arp_filter`: whether an ARP request is answered only by the interface that routes to its sender.
    pub arp_filter: i32,
    /// `rp_filter`: reverse-path filtering; 1 is strict.
    pub rp_filter: i32,
    /// `disable_ipv6`; `None` if there is no IPv6 that could be enabled.
    pub disable_ipv6: Option<i32>,
}

/// Why a floating address would not work. A lone `String` names the interface that is at fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressFault {
    /// The configured interface does not exist.
    NoInterface(String),
    /// The host already has the address, although the service is not here.
    IsLocal(String),
    /// The address has its own MAC address, but the interface is not an Ethernet device.
    NoEthernet(String),
    /// The service's MAC address is that of the interface itself.
    MacIsLocal(String),
    /// The interface does not support IPv6.
    NoIpv6(String),
    /// IPv6 is disabled on the interface.
    Ipv6Disabled(String),
    /// The interface is a port of a bridge or bond, which receives its traffic.
    Port {
        /// The interface.
        port: String,
        /// The bridge or bond.
        master: String,
    },
    /// The interface, or one below it, is down.
    Down(String),
    /// The interface, or one below it, has no carrier.
    NoCarrier(String),
    /// ARP is disabled on the interface.
    ArpOff(String),
    /// The address is the broadcast address of its network.
    Broadcast,
    /// `arp_ignore` keeps the host from answering ARP requests for the address.
    ArpIgnored {
        /// Where it is set: an interface, or `all`.
        scope: String,
        /// The value of `arp_ignore`.
        value: i32,
    },
    /// With this `arp_ignore`, ARP requests are answered with both the host's and the service's MAC address.
    ArpFlux {
        /// Where it is set: an interface, or `all`.
        scope: String,
        /// The value of `arp_ignore`.
        value: i32,
    },
    /// The address's network is on this other interface, and the configured one is in a different network.
    OtherNetwork(String),
    /// Neither the address's prefix nor an address of the host leads to any neighbour on this interface.
    NoNetwork(String),
    /// The floating address would make an address of the host unreachable, which is reached only because the parent of
    /// the macvlan device answers ARP for it.
    Hides {
        /// The host's address.
        own: IpAddr,
        /// The loopback or dummy interface that has it.
        holder: String,
    },
}

impl AddressFault {
    pub(super) fn effect(&self) -> Effect {
        match self {
            Self::NoInterface(_)
            | Self::IsLocal(_)
            | Self::NoEthernet(_)
            | Self::MacIsLocal(_)
            | Self::NoIpv6(_)
            | Self::Ipv6Disabled(_) => Effect::NoStart,
            Self::Port { .. }
            | Self::Down(_)
            | Self::NoCarrier(_)
            | Self::ArpOff(_)
            | Self::Broadcast
            | Self::ArpIgnored { .. } => Effect::Unreachable,
            Self::ArpFlux { .. }
            | Self::OtherNetwork(_)
            | Self::NoNetwork(_)
            | Self::Hides { .. } => Effect::Impaired,
        }
    }
}

/// How an address has to be set up.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// What to do with the address itself.
    pub change: Change,
    /// The main table gets a route to its network.
    pub has_prefix_route: bool,
    /// Packets from the address to its network, with a prefix of this length, need a route through its own device.
    pub source_route: Option<u8>,
    /// Further interfaces that would answer ARP for it with their own MAC address.
    pub rivals: Vec<String>,
}

/// What to do with an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The host has it already; leave it.
    Keep,
    /// Add it.
    Add,
    /// Remove it and add it again: the host's own addresses have changed since it was added.
    Replace,
}

impl Link {
    fn own_addresses(&self) -> impl Iterator<Item = Cidr> {
        self.addresses
            .iter()
            .filter(|assigned| !assigned.is_floating)
            .map(|assigned| assigned.cidr)
    }

    /// The host's first address here whose network contains `ip`.
    fn network_of(&self, ip: IpAddr) -> Option<Cidr> {
        self.own_addresses()
            .find(|own| own.ip != ip && own.contains(ip))
    }

    fn position_of(&self, ip: IpAddr) -> Option<usize> {
        self.addresses
            .iter()
            .position(|assigned| assigned.cidr.ip == ip)
    }
}

fn fail_if(holds: bool, fault: AddressFault) -> Result<(), AddressFault> {
    if holds { Err(fault) } else { Ok(()) }
}

impl Network {
    fn named(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    fn at(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    fn holder_of(&self, ip: IpAddr) -> Option<&Link> {
        self.links
            .iter()
            .find(|link| link.position_of(ip).is_some())
    }

    /// The host's other interfaces in the network of `address`.
    fn siblings(&self, address: &FloatingAddress) -> impl Iterator<Item = &Link> {
        let ip = address.cidr.ip;
        let is_link_local = matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
        let others = self
            .links
            .iter()
            .filter(|other| other.name != address.interface);
        others.filter(move |other| {
            !is_link_local && other.state != LinkState::Down && other.network_of(ip).is_some()
        })
    }

    /// Whether `link` ignores a neighbour if the route back to it leads through another device.
    fn has_reverse_path_filter(&self, link: &Link) -> bool {
        let (all, own) = (self.all, link.sysctls);
        all.arp_filter != 0 || own.arp_filter != 0 || all.rp_filter.max(own.rp_filter) == 1
    }

    /// Checks whether clients could reach `address` on this host. `is_here` says that the service is on this host
    /// already.
    ///
    /// # Errors
    /// The most serious fault.
    pub(crate) fn check(
        &self,
        address: &FloatingAddress,
        is_here: bool,
    ) -> Result<(), AddressFault> {
        let (ip, name) = (address.cidr.ip, || address.interface.clone());
        let link = self
            .named(&address.interface)
            .ok_or_else(|| AddressFault::NoInterface(name()))?;
        if let Some(holder) = self.holder_of(ip) {
            fail_if(!is_here, AddressFault::IsLocal(holder.name.clone()))?;
        }
        if address.mac.is_some() {
            fail_if(link.mac.is_none(), AddressFault::NoEthernet(name()))?;
            fail_if(link.mac == address.mac, AddressFault::MacIsLocal(name()))?;
        }
        if ip.is_ipv6() {
            let disabled = link
                .sysctls
                .disable_ipv6
                .ok_or_else(|| AddressFault::NoIpv6(name()))?;
            fail_if(
                disabled != 0 && address.mac.is_none(),
                AddressFault::Ipv6Disabled(name()),
            )?;
        }
        if let Some(master) = link
            .master
            .and_then(|index| self.at(index))
            .filter(|master| master.kind != LinkKind::Vrf)
        {
            let (port, master) = (name(), master.name.clone());
            return Err(AddressFault::Port { port, master });
        }
        self.check_carrier(link, NESTING_MAX)?;
        // On other devices the address is reached by routing, which is not checked here.
        if link.mac.is_some() && link.kind != LinkKind::Internal {
            fail_if(
                link.is_arp_off && address.mac.is_none(),
                AddressFault::ArpOff(name()),
            )?;
            if ip.is_ipv4() {
                self.check_arp(address, link)?;
            }
            self.check_network(address, link)?;
        }
        Ok(())
    }

    /// Checks `link` and the devices below it. A bridge keeps its carrier as long as a guest is attached, so one of its
    /// uplinks must have a carrier too.
    fn check_carrier(&self, link: &Link, depth: u8) -> Result<(), AddressFault> {
        fail_if(
            link.state == LinkState::Down,
            AddressFault::Down(link.name.clone()),
        )?;
        let mut below: Vec<_> = match link.kind {
            _ if depth == 0 => Vec::new(),
            LinkKind::Above(parent) => self.at(parent).into_iter().collect(),
            LinkKind::Bridge => {
                let ports = self
                    .links
                    .iter()
                    .filter(|port| port.master == Some(link.index));
                ports
                    .filter(|port| !matches!(port.kind, LinkKind::Tap | LinkKind::Internal))
                    .collect()
            }
            _ => Vec::new(),
        };
        // A bridge without uplinks is for this host's guests, and gets its carrier with the first of them.
        if link.kind == LinkKind::Bridge && below.is_empty() {
            return Ok(());
        }
        // A veth device leads to a container, unless it is the only way out.
        if below.iter().any(|lower| lower.kind != LinkKind::Veth) {
            below.retain(|lower| lower.kind != LinkKind::Veth);
        }
        let uplinks = below
            .iter()
            .map(|lower| self.check_carrier(lower, depth - 1));
        uplinks.reduce(Result::or).transpose()?;
        fail_if(
            link.state == LinkState::NoCarrier,
            AddressFault::NoCarrier(link.name.clone()),
        )
    }

    /// Checks that the host would answer ARP for an IPv4 `address`, with one MAC address only. See `arp_ignore` in the
    /// kernel's ip-sysctl documentation.
    fn check_arp(&self, address: &FloatingAddress, link: &Link) -> Result<(), AddressFault> {
        let (Cidr { ip, len }, has_mac) = (address.cidr, address.mac.is_some());
        let network = link
            .network_of(ip)
            .map_or(address.cidr, |own| Cidr { ip, len: own.len });
        fail_if(
            address.cidr.is_broadcast() || network.is_broadcast(),
            AddressFault::Broadcast,
        )?;
        for (scope, sysctls) in [("all", self.all), (&link.name, link.sysctls)] {
            let (is_all, scope, value) = (scope == "all", scope.to_owned(), sysctls.arp_ignore);
            match value {
                // Only senders within the prefix of an address of the same device are answered.
                2 if is_all && has_mac && len > network.len => {
                    return Err(AddressFault::ArpIgnored { scope, value });
                }
                // 8 answers no request. The remaining values above 2 answer for the addresses of other devices, too.
                8 if is_all || !has_mac => return Err(AddressFault::ArpIgnored { scope, value }),
                3..=7 | 9.. if has_mac => return Err(AddressFault::ArpFlux { scope, value }),
                _ => {}
            }
        }
        // An administrator who has set `arp_ignore` for all interfaces hides such addresses on purpose.
        if has_mac && self.all.arp_ignore == 0 {
            for holder in self
                .links
                .iter()
                .filter(|holder| holder.kind == LinkKind::Internal)
            {
                let mut all = holder.own_addresses().map(|own| own.ip);
                if let Some(own) = all.find(|own| {
                    own.is_ipv4()
                        && link.network_of(*own).is_some()
                        && link.position_of(*own).is_none()
                }) {
                    let holder = holder.name.clone();
                    return Err(AddressFault::Hides { own, holder });
                }
            }
        }
        Ok(())
    }

    /// Checks that `address` lies in a network that `link` is connected to, as far as the host's own addresses show.
    fn check_network(&self, address: &FloatingAddress, link: &Link) -> Result<(), AddressFault> {
        let Cidr { ip, len } = address.cidr;
        if link.network_of(ip).is_some() {
            return Ok(());
        }
        let has_own_ipv4 = link
            .own_addresses()
            .any(|own| own.ip.is_ipv4() && own.ip != ip);
        // A network may be carved out of a larger one.
        let is_same = |other: &&Link| {
            other
                .network_of(ip)
                .is_some_and(|own| own.len >= len || len == 32)
        };
        match self.siblings(address).find(is_same) {
            Some(other) => fail_if(has_own_ipv4, AddressFault::OtherNetwork(other.name.clone())),
            None => fail_if(
                ip.is_ipv4() && len == 32 && !has_own_ipv4,
                AddressFault::NoNetwork(link.name.clone()),
            ),
        }
    }

    /// How to set `address` up on this host; `None` if the host lacks the interface.
    pub fn plan(&self, address: &FloatingAddress) -> Option<Plan> {
        let (Cidr { ip, len }, has_mac) = (address.cidr, address.mac.is_some());
        let link = self.named(&address.interface)?;
        let own = link.network_of(ip);
        let network = own.or_else(|| {
            self.siblings(address)
                .find_map(|other| other.network_of(ip))
        });
        // A route with another prefix than the host's would take over some of its traffic, whatever its metric.
        let has_prefix_route =
            network.is_none_or(|network| network.len == len && (has_mac || own.is_none()));
        let is_filtered = match has_mac {
            true => self.all.arp_filter != 0,
            false => self.has_reverse_path_filter(link) && self.siblings(address).next().is_some(),
        };
        let lacks_route = !has_prefix_route && own.is_none_or(|own| own.len > len);
        let has_dead_sibling = self
            .siblings(address)
            .any(|other| other.state == LinkState::NoCarrier);
        // Replies need a route of their own if reverse-path filtering would drop the traffic, if no other route covers
        // the prefix, or if the kernel could choose an interface in the same network that has no carrier.
        let needs_route = ip.is_ipv4() && is_filtered || lacks_route || has_dead_sibling;
        let change = match self.holder_of(ip) {
            None => Change::Add,
            Some(holder) => {
                let at = holder.position_of(ip)?;
                let assigned = holder.addresses[at];
                // The floating address precedes the host's own, so the kernel would use it as the source of the host's
                // packets.
                let is_source =
                    ip.is_ipv4() && own.and_then(|host| holder.position_of(host.ip)) > Some(at);
                let is_outdated = is_source || assigned.has_prefix_route != has_prefix_route;
                match is_outdated && assigned.is_floating && holder.name == address.device {
                    true => Change::Replace,
                    false => Change::Keep,
                }
            }
        };
        let rivals = self
            .siblings(address)
            .filter(|other| has_mac && ip.is_ipv4() && !self.has_reverse_path_filter(other));
        Some(Plan {
            change,
            has_prefix_route,
            source_route: needs_route.then(|| own.map_or(len, |own| own.len.min(len))),
            rivals: rivals.map(|rival| rival.name.clone()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        let (ip, len) = text.split_once('/').unwrap();
        Cidr {
            ip: ip.parse().unwrap(),
            len: len.parse().unwrap(),
        }
    }

    /// `eth0`, `eth1` and so on, each with the addresses of one text.
    fn network(addresses: &[&str]) -> Network {
        let assigned = |text| Assigned {
            cidr: cidr(text),
            is_floating: false,
            has_prefix_route: true,
        };
        let links = (0..).zip(addresses).map(|(index, own)| Link {
            index,
            name: format!("eth{index}"),
            mac: Some([2; 6]),
            addresses: own.split_whitespace().map(assigned).collect(),
            ..Link::default()
        });
        Network {
            links: links.collect(),
            all: Sysctls::default(),
        }
    }

    fn on_eth0(text: &str, mac: Option<[u8; 6]>) -> FloatingAddress {
        FloatingAddress {
            cidr: cidr(text),
            interface: "eth0".into(),
            device: "eth0".into(),
            mac,
        }
    }

    #[test]
    fn a_vlan_on_a_bridge_needs_an_uplink_whatever_guests_and_containers_are_attached() {
        let mut host = network(&[""; 6]);
        let kinds = [
            LinkKind::Above(1),
            LinkKind::Bridge,
            LinkKind::Tap,
            LinkKind::Veth,
        ];
        host.links
            .iter_mut()
            .zip(kinds)
            .for_each(|(link, kind)| link.kind = kind);
        host.links[2..]
            .iter_mut()
            .for_each(|link| link.master = Some(1));
        let address = on_eth0("10.0.0.50/24", None);
        host.links[4].state = LinkState::NoCarrier;
        assert_eq!(host.check(&address, false), Ok(()));
        host.links[5].state = LinkState::NoCarrier;
        assert_eq!(
            host.check(&address, false),
            Err(AddressFault::NoCarrier("eth5".into()))
        );
    }

    #[test]
    fn a_bridge_for_guests_only_needs_no_carrier() {
        let mut host = network(&["10.0.0.1/24"]);
        (host.links[0].kind, host.links[0].state) = (LinkKind::Bridge, LinkState::NoCarrier);
        assert_eq!(host.check(&on_eth0("10.0.0.50/24", None), false), Ok(()));
    }

    #[test]
    fn an_address_that_does_not_fit_the_hosts_networks_is_a_fault() {
        let mut host = network(&["10.0.0.1/24", "10.0.1.1/24", "10.0.0.9/32"]);
        host.links[2].kind = LinkKind::Internal;
        let fault = |text, mac| host.check(&on_eth0(text, mac), false).err();
        assert_eq!(fault("10.0.0.50/32", None), None);
        assert_eq!(fault("10.0.7.50/24", None), None);
        assert_eq!(fault("10.0.0.255/32", None), Some(AddressFault::Broadcast));
        assert_eq!(
            fault("10.0.1.50/24", None),
            Some(AddressFault::OtherNetwork("eth1".into()))
        );
        assert_eq!(
            fault("10.0.0.50/24", Some([2; 6])),
            Some(AddressFault::MacIsLocal("eth0".into()))
        );
        assert!(matches!(
            fault("10.0.0.50/24", Some([4; 6])),
            Some(AddressFault::Hides { .. })
        ));
    }

    #[test]
    fn a_second_port_in_the_network_neither_answers_for_a_mac_nor_takes_filtered_replies() {
        let mut host = network(&["10.0.0.1/24", "10.0.0.11/24", "10.0.1.1/24"]);
        let plan = |host: &Network, mac| host.plan(&on_eth0("10.0.0.50/24", mac)).unwrap();
        assert_eq!(plan(&host, Some([4; 6])).rivals, ["eth1"]);
        assert_eq!(plan(&host, None).source_route, None);
        host.all.rp_filter = 1;
        assert_eq!(plan(&host, None).source_route, Some(24));
    }
}
