//! Addresses of etcd, in the forms in which callers have them.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use crate::transport::discovery::address;

/// One address of etcd or several: a string, or an array, slice or `Vec` of strings, also in a `Box`, `Arc` or `Cow`.
///
/// A string may be a list with commas, as in `ETCDCTL_ENDPOINTS`. Spaces and quotes around an address are ignored.
/// A connection takes 1,000 addresses at most. More are an [`Error::InvalidOption`](crate::Error::InvalidOption).
///
/// # Examples
///
/// ```
/// use tenure::Endpoints;
///
/// assert_eq!("localhost:2379".into_endpoints(), ["localhost:2379"]);
/// assert_eq!(["a:2379", "b:2379"].into_endpoints(), ["a:2379", "b:2379"]);
/// assert_eq!("a:2379, b:2379".into_endpoints(), ["a:2379", "b:2379"]);
/// ```
pub trait Endpoints {
    /// Returns the addresses, in the given order.
    fn into_endpoints(self) -> Vec<String>;
}

fn owned<E: AsRef<str>>(endpoints: &[E]) -> Vec<String> {
    endpoints.iter().flat_map(|list| address::split(list.as_ref())).collect()
}

impl Endpoints for &str {
    fn into_endpoints(self) -> Vec<String> {
        owned(&[self])
    }
}

impl Endpoints for String {
    fn into_endpoints(self) -> Vec<String> {
        owned(&[self])
    }
}

impl Endpoints for &String {
    fn into_endpoints(self) -> Vec<String> {
        owned(&[self])
    }
}

impl<E: AsRef<str>, const N: usize> Endpoints for [E; N] {
    fn into_endpoints(self) -> Vec<String> {
        owned(&self)
    }
}

impl<E: AsRef<str>, const N: usize> Endpoints for &[E; N] {
    fn into_endpoints(self) -> Vec<String> {
        owned(self)
    }
}

impl<E: AsRef<str>> Endpoints for &[E] {
    fn into_endpoints(self) -> Vec<String> {
        owned(self)
    }
}

impl<E: AsRef<str>> Endpoints for Vec<E> {
    fn into_endpoints(self) -> Vec<String> {
        owned(&self)
    }
}

impl<E: AsRef<str>> Endpoints for &Vec<E> {
    fn into_endpoints(self) -> Vec<String> {
        owned(self)
    }
}

/// Whoever owns or borrows addresses in one of the forms above is one, too.
macro_rules! owners {
    ($($owner:ty),*) => {$(
        impl<T: ?Sized> Endpoints for $owner
        where
            for<'a> &'a T: Endpoints,
        {
            fn into_endpoints(self) -> Vec<String> {
                let endpoints: &T = &self;
                endpoints.into_endpoints()
            }
        }
    )*};
}

owners!(&&T, &mut T, Box<T>, &Box<T>, Rc<T>, &Rc<T>, Arc<T>, &Arc<T>);

impl<T: ToOwned + ?Sized> Endpoints for Cow<'_, T>
where
    for<'a> &'a T: Endpoints,
{
    fn into_endpoints(self) -> Vec<String> {
        (&*self).into_endpoints()
    }
}

impl<T: ToOwned + ?Sized> Endpoints for &Cow<'_, T>
where
    for<'a> &'a T: Endpoints,
{
    fn into_endpoints(self) -> Vec<String> {
        (&**self).into_endpoints()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::needless_borrows_for_generic_args, reason = "each kind of borrow is a case")]
    fn owners_of_lists_are_endpoints() {
        fn check(endpoints: impl Endpoints) {
            assert_eq!(endpoints.into_endpoints(), ["a", "b"]);
        }
        let (list, mut vec) = (["a", "b"], vec!["a".to_owned(), "b".to_owned()]);
        let (boxed, arc): (Box<[String]>, Arc<[&str]>) = (vec.clone().into(), list.into());
        check(&&list[..]);
        check(&list);
        check(&&vec);
        check(&mut vec);
        check(&mut vec[..]);
        check(&boxed);
        check(boxed);
        check(&arc);
        check(arc);
        check(Arc::new(vec.clone()));
        check(&Cow::Borrowed(&list[..]));
        check(Cow::Borrowed(&list[..]));
        check(Cow::<[String]>::Owned(vec));
    }
}
