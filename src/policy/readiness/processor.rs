//! Finds the CPU features that a guest would lose in a live migration, if it sees its host's processor as it is
//! (`host-passthrough`).
//!
//! For example, such a guest has found AVX-512 at its boot. libvirt migrates it to a host without AVX-512, where it
//! crashes on the next such instruction. The opposite direction is safe.
//!
//! The inputs are the flags of `/proc/cpuinfo` on both hosts. Kernels add flags of their own in most releases, and
//! hosts are upgraded one after the other, so not every difference counts. Between processors of one model only the
//! [`SWITCHABLE`] flags count, and otherwise all but the [`HOST_ONLY`] ones.

use twinblk_api::Processor;

/// Flags of the host's kernel, power management and monitoring, on which no guest depends. `*` ends a prefix.
const HOST_ONLY: &str = "\
    acc_power acpi amd_lbr* amd_ppin aperfmperf arch_lbr art avic bpext bts cat_l* cdp_l* cmp_legacy constant_tsc cpb \
    cppc cpuid cpuid_fault cqm* dca debug_swap ds_cpl dtes64 dtherm dts epb est extapic extd_apicid hfi ht hw_pstate \
    hwp* hypervisor ibpb_exit_to_user ibs ida intel_ppin intel_pt invpcid_single irperf mba monitor mwaitx nonstop_tsc* \
    nopl ospke pbe pconfig pebs perfctr_llc perfctr_nb pln pti pts rapl rdt_a rep_good sdbg sev* skinit smca sme smx \
    split_lock_detect tce tm tm2 tme tsc_known_freq tsc_reliable user_shstk wdt x2apic x2avic xtopology xtpr";

/// Flags in which two processors of one model can differ, through firmware, microcode or the kernel's command line.
const SWITCHABLE: &str = "\
    aes amx* arch_capabilities avx* bmi* f16c flush_l1d fma fsgsbase hle ibpb ibrs invpcid la57 md_clear mpx pcid pku \
    rdrand rdseed rtm sgx* sha_ni smap smep ssbd stibp sve* tsxldtrk vaes xsave*";

/// The kernel's and libvirt's names of a feature, where they differ in more than punctuation.
const ALIASES: [(&str, &str); 3] = [
    ("pclmulqdq", "pclmuldq"),
    ("tsc_deadline_timer", "tsc-deadline"),
    ("ibrs", "spec-ctrl"),
];

/// Reads the first processor of `/proc/cpuinfo`, on x86 or Arm.
pub fn parse(cpuinfo: &str) -> Processor {
    let value = |keys: &[&str]| {
        let mut pairs = cpuinfo.lines().filter_map(|line| line.split_once(':'));
        let found = pairs.find(|(key, _)| keys.contains(&key.trim()));
        found.map_or("", |(_, value)| value.trim())
    };
    let mut processor = Processor::default();
    value(&["vendor_id", "CPU implementer"]).clone_into(&mut processor.vendor);
    value(&["model name", "CPU part"]).clone_into(&mut processor.name);
    processor.model = format!("{}/{}", value(&["cpu family"]), value(&["model"]));
    let flags = value(&["flags", "Features"]).split_whitespace();
    processor.flags = flags.map(str::to_owned).collect();
    let bits = value(&["address sizes"]).split(' ').next();
    processor.address_bits = bits.and_then(|bits| bits.parse().ok());
    processor
}

/// The features that a guest may use on `source` and would lose on `target`, apart from those that its definition has
/// `disabled`.
pub(crate) fn lost_features(
    source: &Processor,
    target: &Processor,
    disabled: &[String],
) -> Vec<String> {
    if target.flags.is_empty() {
        return Vec::new();
    }
    let is_same_model = (&source.model, &source.name) == (&target.model, &target.name);
    let counts = |flag: &&String| match is_same_model {
        true => is_listed(SWITCHABLE, flag),
        false => !is_listed(HOST_ONLY, flag),
    };
    let is_seen = |flag: &&String| !disabled.iter().any(|name| is_same_feature(flag, name));
    let lost = source.flags.difference(&target.flags);
    lost.filter(counts).filter(is_seen).cloned().collect()
}

fn is_listed(list: &str, flag: &str) -> bool {
    list.split(' ').any(|entry| match entry.strip_suffix('*') {
        Some(prefix) => flag.starts_with(prefix),
        None => flag == entry,
    })
}

fn is_same_feature(flag: &str, libvirt_name: &str) -> bool {
    let bare = |name: &str| name.replace(['-', '_', '.'], "");
    bare(flag) == bare(libvirt_name) || ALIASES.contains(&(flag, libvirt_name))
}
