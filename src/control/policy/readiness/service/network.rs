//! A floating address in a host's network: what keeps clients from reaching it, and how it is added without changing
//! the host's own traffic.

use core::net::IpAddr;

use super::Effect;

/// The kernel's limit for devices on top of each other.
const NESTING_MAX: u8 = 8;

/// An address with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    pub(crate) ip: IpAddr,
    pub(crate) len: u8,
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
    pub(crate) cidr: Cidr,
    pub(crate) interface: String,
    /// The device that gets the address: `interface`, or with `mac` a macvlan device above it.
    pub(crate) device: String,
    pub(crate) mac: Option<[u8; 6]>,
}

/// The interfaces of a host.
#[derive(Clone, Debug, Default)]
pub struct Network {
    pub(crate) links: Vec<Link>,
    /// For IPv4 the kernel takes the higher of this value and that of the interface.
    pub(crate) all: Sysctls,
}

#[derive(Clone, Debug, Default)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub(crate) kind: LinkKind,
    pub(crate) state: LinkState,
    /// `None`: it is no Ethernet.
    pub(crate) mac: Option<[u8; 6]>,
    pub(crate) is_arp_off: bool,
    /// The bridge, bond or VRF that it belongs to.
    pub master: Option<u32>,
    /// In the order in which the kernel tries them as the source of an IPv4 packet.
    pub addresses: Vec<Assigned>,
    pub sysctls: Sysctls,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkKind {
    Bridge,
    Vrf,
    /// A VLAN or macvlan device, and the index of its parent.
    Above(u32),
    Tap,
    Veth,
    /// Loopback or dummy.
    Internal,
    #[default]
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    Down,
    NoCarrier,
    #[default]
    Up,
}

/// An address that an interface has.
#[derive(Clone, Copy, Debug)]
pub struct Assigned {
    pub(crate) cidr: Cidr,
    /// It belongs to a service, not to the host.
    pub(crate) is_floating: bool,
    pub(crate) has_prefix_route: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Sysctls {
    pub(crate) arp_ignore: i32,
    pub(crate) arp_filter: i32,
    pub(crate) rp_filter: i32,
    /// `None`: there is no IPv6 that could be enabled.
    pub(crate) disable_ipv6: Option<i32>,
}

/// Each names the interface that is at fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressFault {
    NoInterface(String),
    IsLocal(String),
    NoEthernet(String),
    MacIsLocal(String),
    NoIpv6(String),
    Ipv6Disabled(String),
    Port {
        port: String,
        master: String,
    },
    Down(String),
    NoCarrier(String),
    ArpOff(String),
    Broadcast,
    /// `scope` is an interface, or `all`.
    ArpIgnored {
        scope: String,
        value: i32,
    },
    /// Both the host's and the service's MAC address answer.
    ArpFlux {
        scope: String,
        value: i32,
    },
    /// Its network is on this interface, and `dev` is in another one.
    OtherNetwork(String),
    /// Neither its prefix nor an address of the host leads to any neighbour on this interface.
    NoNetwork(String),
    /// An address of the host is reached only because the parent of the macvlan device answers ARP for it.
    Hides {
        own: IpAddr,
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
    pub change: Change,
    /// The main table gets a route to its network.
    pub has_prefix_route: bool,
    /// Packets from the address to its network, with a prefix of this length, need a route through its own device.
    pub source_route: Option<u8>,
    /// Further interfaces that would answer ARP for it with their own MAC address.
    pub rivals: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Keep,
    Add,
    /// The host's own addresses have changed since it was added.
    Replace,
}

impl Link {
    fn own_addresses(&self) -> impl Iterator<Item = Cidr> {
        self.addresses
            .iter()
            .filter(|it| !it.is_floating)
            .map(|it| it.cidr)
    }

    /// The host's first address here whose network contains `ip`.
    fn network_of(&self, ip: IpAddr) -> Option<Cidr> {
        self.own_addresses()
            .find(|it| it.ip != ip && it.contains(ip))
    }

    fn position_of(&self, ip: IpAddr) -> Option<usize> {
        self.addresses.iter().position(|it| it.cidr.ip == ip)
    }
}

fn fail_if(holds: bool, fault: AddressFault) -> Result<(), AddressFault> {
    if holds { Err(fault) } else { Ok(()) }
}

impl Network {
    fn named(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|it| it.name == name)
    }

    fn at(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|it| it.index == index)
    }

    fn holder_of(&self, ip: IpAddr) -> Option<&Link> {
        self.links.iter().find(|it| it.position_of(ip).is_some())
    }

    /// The host's other interfaces in the network of `address`.
    fn siblings(&self, address: &FloatingAddress) -> impl Iterator<Item = &Link> {
        let ip = address.cidr.ip;
        let is_link_local = matches!(ip, IpAddr::V6(it) if it.is_unicast_link_local());
        let others = self.links.iter().filter(|it| it.name != address.interface);
        others.filter(move |it| {
            !is_link_local && it.state != LinkState::Down && it.network_of(ip).is_some()
        })
    }

    /// Whether `link` ignores a neighbour if the route back to it leads through another device.
    fn filters(&self, link: &Link) -> bool {
        let (all, own) = (self.all, link.sysctls);
        all.arp_filter != 0 || own.arp_filter != 0 || all.rp_filter.max(own.rp_filter) == 1
    }

    /// Returns the worst fault. `is_here`: the service is on this host.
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
            .and_then(|it| self.at(it))
            .filter(|it| it.kind != LinkKind::Vrf)
        {
            let (port, master) = (name(), master.name.clone());
            return Err(AddressFault::Port { port, master });
        }
        self.check_carrier(link, NESTING_MAX)?;
        // On anything else the address is reached by routing, of which nothing is known here.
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

    /// A bridge keeps its carrier for as long as a guest is attached, so its uplinks count.
    fn check_carrier(&self, link: &Link, depth: u8) -> Result<(), AddressFault> {
        fail_if(
            link.state == LinkState::Down,
            AddressFault::Down(link.name.clone()),
        )?;
        let mut below: Vec<_> = match link.kind {
            _ if depth == 0 => Vec::new(),
            LinkKind::Above(parent) => self.at(parent).into_iter().collect(),
            LinkKind::Bridge => {
                let ports = self.links.iter().filter(|it| it.master == Some(link.index));
                ports
                    .filter(|it| !matches!(it.kind, LinkKind::Tap | LinkKind::Internal))
                    .collect()
            }
            _ => Vec::new(),
        };
        // A bridge without uplinks is for this host's guests, and gets its carrier with the first of them.
        if link.kind == LinkKind::Bridge && below.is_empty() {
            return Ok(());
        }
        // A veth device leads to a container, unless it is the only way out.
        if below.iter().any(|it| it.kind != LinkKind::Veth) {
            below.retain(|it| it.kind != LinkKind::Veth);
        }
        let uplinks = below.iter().map(|it| self.check_carrier(it, depth - 1));
        uplinks.reduce(Result::or).transpose()?;
        fail_if(
            link.state == LinkState::NoCarrier,
            AddressFault::NoCarrier(link.name.clone()),
        )
    }

    fn check_arp(&self, address: &FloatingAddress, link: &Link) -> Result<(), AddressFault> {
        let (Cidr { ip, len }, has_mac) = (address.cidr, address.mac.is_some());
        let network = link
            .network_of(ip)
            .map_or(address.cidr, |it| Cidr { ip, len: it.len });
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
                8 if is_all || !has_mac => return Err(AddressFault::ArpIgnored { scope, value }),
                3..=7 | 9.. if has_mac => return Err(AddressFault::ArpFlux { scope, value }),
                _ => {}
            }
        }
        // Whoever has set `arp_ignore` for all interfaces hides such addresses on purpose.
        if has_mac && self.all.arp_ignore == 0 {
            for holder in self.links.iter().filter(|it| it.kind == LinkKind::Internal) {
                let mut all = holder.own_addresses().map(|it| it.ip);
                if let Some(own) = all.find(|it| {
                    it.is_ipv4()
                        && link.network_of(*it).is_some()
                        && link.position_of(*it).is_none()
                }) {
                    let holder = holder.name.clone();
                    return Err(AddressFault::Hides { own, holder });
                }
            }
        }
        Ok(())
    }

    fn check_network(&self, address: &FloatingAddress, link: &Link) -> Result<(), AddressFault> {
        let Cidr { ip, len } = address.cidr;
        if link.network_of(ip).is_some() {
            return Ok(());
        }
        let is_numbered = link
            .own_addresses()
            .any(|it| it.ip.is_ipv4() && it.ip != ip);
        // A network may be carved out of a larger one.
        let is_same = |it: &&Link| {
            it.network_of(ip)
                .is_some_and(|it| it.len >= len || len == 32)
        };
        match self.siblings(address).find(is_same) {
            Some(other) => fail_if(is_numbered, AddressFault::OtherNetwork(other.name.clone())),
            None => fail_if(
                ip.is_ipv4() && len == 32 && !is_numbered,
                AddressFault::NoNetwork(link.name.clone()),
            ),
        }
    }

    /// `None` if the host lacks the interface.
    pub fn plan(&self, address: &FloatingAddress) -> Option<Plan> {
        let (Cidr { ip, len }, has_mac) = (address.cidr, address.mac.is_some());
        let link = self.named(&address.interface)?;
        let own = link.network_of(ip);
        let network = own.or_else(|| self.siblings(address).find_map(|it| it.network_of(ip)));
        // A route with another prefix than the host's would take over some of its traffic, whatever its metric.
        let has_prefix_route = network.is_none_or(|it| it.len == len && (has_mac || own.is_none()));
        let is_filtered = match has_mac {
            true => self.all.arp_filter != 0,
            false => self.filters(link) && self.siblings(address).next().is_some(),
        };
        let lacks_route = !has_prefix_route && own.is_none_or(|it| it.len > len);
        let may_be_lost = self
            .siblings(address)
            .any(|it| it.state == LinkState::NoCarrier);
        let needs_route = ip.is_ipv4() && is_filtered || lacks_route || may_be_lost;
        let change = match self.holder_of(ip) {
            None => Change::Add,
            Some(holder) => {
                let at = holder.position_of(ip)?;
                let assigned = holder.addresses[at];
                let is_source =
                    ip.is_ipv4() && own.and_then(|it| holder.position_of(it.ip)) > Some(at);
                let is_outdated = is_source || assigned.has_prefix_route != has_prefix_route;
                match is_outdated && assigned.is_floating && holder.name == address.device {
                    true => Change::Replace,
                    false => Change::Keep,
                }
            }
        };
        let rivals = self
            .siblings(address)
            .filter(|it| has_mac && ip.is_ipv4() && !self.filters(it));
        Some(Plan {
            change,
            has_prefix_route,
            source_route: needs_route.then(|| own.map_or(len, |it| it.len.min(len))),
            rivals: rivals.map(|it| it.name.clone()).collect(),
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
        let assigned = |it| Assigned {
            cidr: cidr(it),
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
            .for_each(|it| it.master = Some(1));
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
