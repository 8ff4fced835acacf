//! The names of the locks of partitions, and of the numbers of a pool: `NAME/N`.

/// Splits `NAME/N`. Only one spelling of a number counts: `NAME/07` and `NAME/+7` are other locks.
pub(crate) fn numbered(name: &str) -> Option<(&str, u32)> {
    let (whole, last) = name.rsplit_once('/')?;
    let number = last.parse().ok().filter(|number: &u32| number.to_string() == last)?;
    Some((whole, number))
}
