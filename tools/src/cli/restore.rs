//! Further flags of `restore`.

use clap::Args;

/// The flags that [`Restore`](super::Restore) lacks.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct RestoreFlags {
    /// Restore only this volume of the backup, into the volume TO of RES, and no guest state; may be repeated [default:
    /// each volume that RES still has]
    #[arg(long = "volume", value_name = "FROM[:TO]", value_parser = volume_pair)]
    pub(crate) volumes: Vec<(u16, u16)>,
}

fn volume_pair(text: &str) -> Result<(u16, u16), &'static str> {
    let (from, to) = text.split_once(':').unwrap_or((text, text));
    from.parse()
        .ok()
        .zip(to.parse().ok())
        .ok_or("write the number of a volume, or two such as 1:3")
}
