//! Parses *selectors*, the arguments that say what a command acts on, and filters a status or an event by them. They
//! have DRBD's forms: `RES`, `RES/VOL`, `RES:PEER`, `RES:PEER/VOL` and `all`. The functions at the end are clap's value
//! parsers for the commands that accept only some of these forms.

use std::str::FromStr;

use twinblk_api::{Code, ErrorReport, Event, ResourceStatus, Status};

/// A selector as typed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    /// `None` for `all`.
    pub(crate) resource: Option<String>,
    /// One of its peers.
    pub(crate) peer: Option<String>,
    /// One of its volumes.
    pub(crate) volume: Option<u16>,
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (rest, volume) = match text.split_once('/') {
            Some((rest, volume)) => {
                let number = volume
                    .parse()
                    .map_err(|_| format!("`{volume}` is not a volume number"))?;
                (rest, Some(number))
            }
            None => (text, None),
        };
        let (resource, peer) = match rest.split_once(':') {
            Some((_, "")) => return Err("the name of a peer is missing after the colon".to_owned()),
            Some((resource, peer)) => (resource, Some(peer.to_owned())),
            None => (rest, None),
        };
        if resource.is_empty() {
            return Err("write RES, RES/VOL, RES:PEER or all".to_owned());
        }
        let resource = (resource != "all").then(|| resource.to_owned());
        Ok(Self {
            resource,
            peer,
            volume,
        })
    }
}

impl Selector {
    /// Selects the whole resource `name`.
    pub(crate) fn of(name: &str) -> Self {
        Self {
            resource: Some(name.to_owned()),
            peer: None,
            volume: None,
        }
    }

    /// Reduces a status of the selected resources to the selected peers and volumes.
    ///
    /// # Errors
    /// If a resource that is named has no such peer or volume.
    pub(crate) fn narrow(&self, status: &mut Status) -> Result<(), ErrorReport> {
        for resource in &mut status.resources {
            if let Some(peer) = &self.peer {
                resource.peers.retain(|own| own.node == *peer);
            }
            if let Some(volume) = self.volume {
                resource.volumes.retain(|own| own.volume == volume);
                for peer in &mut resource.peers {
                    peer.volumes.retain(|own| own.volume == volume);
                }
            }
        }
        let fits = |resource: &ResourceStatus| {
            (self.peer.is_none() || !resource.peers.is_empty())
                && (self.volume.is_none() || !resource.volumes.is_empty())
        };
        if let Some(name) = &self.resource
            && !status.resources.iter().all(fits)
        {
            let what = match (&self.peer, self.volume) {
                (Some(peer), None) => format!("{name} has no peer {peer} here"),
                (Some(peer), Some(volume)) => {
                    format!("{name} has no peer {peer} with a volume {volume}")
                }
                (None, volume) => format!("{name} has no volume {}", volume.unwrap_or_default()),
            };
            return Err(no_such_part(name, what));
        }
        status.resources.retain(fits);
        Ok(())
    }

    /// Whether a peer or a volume is named.
    pub(crate) fn is_of_a_part(&self) -> bool {
        self.peer.is_some() || self.volume.is_some()
    }

    /// Whether an event belongs to the selected peer and volume. An event of the whole resource belongs to
    /// all its parts.
    pub(crate) fn takes(&self, event: &Event) -> bool {
        let fits = |name: &str, wanted: Option<&str>| {
            let mut fields = event.fields.iter();
            let own = fields.find(|(field, _)| field == name);
            own.is_none_or(|(_, own)| wanted.is_none_or(|wanted| own == wanted))
        };
        let volume = self.volume.map(|volume| volume.to_string());
        fits("peer", self.peer.as_deref()) && fits("volume", volume.as_deref())
    }
}

/// `RES` or `RES/VOL` in an argument that is a plain string.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VolumeName<'a> {
    pub(crate) resource: &'a str,
    pub(crate) number: Option<u16>,
}

impl<'a> VolumeName<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, ErrorReport> {
        let Some((resource, number)) = text.split_once('/') else {
            return Ok(Self {
                resource: text,
                number: None,
            });
        };
        let number = number.parse().map(Some).map_err(|_| {
            let why = format!("`{number}` is not a volume number");
            Code::BadCommandLine
                .error(format!("{text} names no volume"), why)
                .next("write RES or RES/VOL")
        })?;
        Ok(Self { resource, number })
    }

    /// The name of its NBD export.
    pub(crate) fn export(self) -> String {
        match self.number {
            None | Some(0) => self.resource.to_owned(),
            Some(number) => format!("{}/{number}", self.resource),
        }
    }

    /// Its index among the resource's volumes, which have these `numbers`; without a number, that of the first.
    pub(crate) fn index_in(
        self,
        mut numbers: impl Iterator<Item = u16>,
    ) -> Result<usize, ErrorReport> {
        let Self { resource, number } = self;
        numbers
            .position(|found| number.is_none_or(|own| own == found))
            .ok_or_else(|| {
                no_such_part(
                    resource,
                    format!("{resource} has no volume {}", number.unwrap_or(0)),
                )
            })
    }
}

fn no_such_part(resource: &str, what: String) -> ErrorReport {
    let report = Code::NoSuchPart.error(what, "it is not configured");
    report.next(format!("twinadm status {resource}"))
}

/// A whole resource or `all`.
///
/// # Errors
/// If a volume or peer is named.
pub(crate) fn whole_resource(text: &str) -> Result<Selector, String> {
    let selector: Selector = text.parse()?;
    match (&selector.peer, selector.volume) {
        (None, None) => Ok(selector),
        _ => Err("this verb takes whole resources: write RES or all".to_owned()),
    }
}

/// One whole resource by its name.
///
/// # Errors
/// If it is `all`, or a volume or peer is named.
pub(crate) fn one_resource(text: &str) -> Result<Selector, String> {
    whole_resource(text).and_then(|selector| match selector.resource {
        Some(_) => Ok(selector),
        None => Err("only one at a time: write RES".to_owned()),
    })
}

/// A resource, or one of its volumes.
///
/// # Errors
/// If a peer is named.
pub(crate) fn with_volume(text: &str) -> Result<Selector, String> {
    let selector: Selector = text.parse()?;
    match selector.peer {
        None => Ok(selector),
        Some(_) => Err("this verb works on the local disk: write RES or RES/VOL".to_owned()),
    }
}

/// One resource by its name, or one of its volumes.
///
/// # Errors
/// If it is `all`, or a peer is named.
pub(crate) fn one_volume(text: &str) -> Result<Selector, String> {
    with_volume(text).and_then(|selector| match selector.resource {
        Some(_) => Ok(selector),
        None => Err("only one at a time: write RES or RES/VOL".to_owned()),
    })
}

/// A resource, or one of its peers.
///
/// # Errors
/// If a volume is named.
pub(crate) fn with_peer(text: &str) -> Result<Selector, String> {
    let selector: Selector = text.parse()?;
    match selector.volume {
        None => Ok(selector),
        Some(_) => Err("volumes share one connection: write RES or RES:PEER".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn events_of_another_volume_or_peer_are_left_out() {
        let events = Event::snapshot(&healthy(), 0);
        let taken = |text: &str| {
            let selector: Selector = text.parse().unwrap();
            let taken = events.iter().filter(|event| selector.takes(event));
            taken.map(|event| event.object.as_str()).collect::<Vec<_>>()
        };
        let all = taken("all");
        assert_eq!(all.len(), events.len());
        assert_eq!(taken("vm-web:kvm-b/0"), all);
        let without = |left_out: &[&str]| {
            let mut rest = all.clone();
            rest.retain(|object| !left_out.contains(object));
            rest
        };
        assert_eq!(taken("vm-web/1"), without(&["device", "peer-device"]));
        assert_eq!(
            taken("vm-web:kvm-c"),
            without(&["connection", "peer-device"])
        );
    }
    use twinblk_api::exit;

    #[test]
    fn the_four_forms_and_all_are_read() {
        let selector = |resource: Option<&str>, peer: Option<&str>, volume| Selector {
            resource: resource.map(str::to_owned),
            peer: peer.map(str::to_owned),
            volume,
        };
        assert_eq!("r".parse(), Ok(selector(Some("r"), None, None)));
        assert_eq!("r/1".parse(), Ok(selector(Some("r"), None, Some(1))));
        assert_eq!("r:p".parse(), Ok(selector(Some("r"), Some("p"), None)));
        assert_eq!("r:p/0".parse(), Ok(selector(Some("r"), Some("p"), Some(0))));
        assert_eq!("all".parse(), Ok(selector(None, None, None)));
    }

    #[test]
    fn a_status_is_narrowed_to_what_is_selected_and_nothing_is_made_up() {
        let narrowed = |text: &str| {
            let mut status = healthy();
            let selector: Selector = text.parse().unwrap();
            status.resources.retain(|it| {
                selector
                    .resource
                    .as_ref()
                    .is_none_or(|name| *name == it.name)
            });
            selector.narrow(&mut status).map(|()| status)
        };
        let whole = healthy();
        assert_eq!(narrowed("all").unwrap(), whole);
        let volume = narrowed("vm-web/0").unwrap();
        assert_eq!(volume.resources, whole.resources[1..]);
        assert_eq!(narrowed("vm-web:kvm-b/0").unwrap(), volume);
        for absent in ["vm-web/1", "vm-web:nobody", "vm-web:kvm-b/1"] {
            let refused = narrowed(absent).unwrap_err();
            assert_eq!(refused.exit, exit::NOT_FOUND, "{absent}");
        }
        assert!(narrowed("all/7").unwrap().resources.is_empty());
    }

    #[test]
    fn halves_and_nonsense_are_refused() {
        for bad in ["", "/0", ":p", "r:", "r/", "r/x", "r/-1", "r/65536"] {
            assert!(bad.parse::<Selector>().is_err(), "{bad}");
        }
        assert!(whole_resource("r/0").is_err());
        assert!(with_volume("r:p").is_err());
        assert!(one_volume("r/1").is_ok() && one_volume("all").is_err());
        assert!(with_peer("r/0").is_err());
    }
}
