//! HPE Cray's names for the place of a component: `x1000c0s1b0` is cabinet, chassis, slot and BMC.

/// The letters of an xname, and the type of the controller that updates such a component. A node
/// has the type of its BMC, because each node of a shared BMC is a device of its own.
const TYPES: [(&str, &str); 5] = [
    ("xb", "cabinetBMC"),
    ("xcb", "chassisBMC"),
    ("xcrb", "routerBMC"),
    ("xcsb", "nodeBMC"),
    ("xcsbn", "nodeBMC"),
];

/// The types that [`device_type`] returns.
pub fn device_types() -> impl Iterator<Item = &'static str> {
    TYPES.iter().map(|(_, name)| *name)
}

/// The type that follows from the form of a name; `None` if the name is not such an xname.
pub fn device_type(name: &str) -> Option<&'static str> {
    let mut numbers = name.strip_prefix(['x', 'X'])?.split(|c: char| !c.is_ascii_digit());
    let letters = name.replace(|c: char| c.is_ascii_digit(), "");
    let (_, found) = TYPES.iter().find(|(form, _)| form.eq_ignore_ascii_case(&letters))?;
    numbers.all(|number| !number.is_empty()).then_some(found)
}

/// The xname of a node's BMC; `None` for any other name.
pub fn bmc_of_node(name: &str) -> Option<&str> {
    device_type(name).and(name.rsplit_once(['n', 'N'])).map(|(bmc, _)| bmc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_xname_has_a_type() {
        assert_eq!(device_type("X9000c1r3b0"), Some("routerBMC"));
        assert_eq!(bmc_of_node("x1000c0s1b0n1"), Some("x1000c0s1b0"));
        for name in ["xcsb", "x1c0s1b", "1x1c0b0", "x1c0s1b0-old", "web-01", "x1c0s1"] {
            assert_eq!((device_type(name), bmc_of_node(name)), (None, None), "{name}");
        }
    }
}
