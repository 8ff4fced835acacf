// The pages link to files. Of two definitions of a link the first one counts, so `links.md` leads rustdoc to items
// instead.
#![doc = concat!(include_str!("guide/links.md"), include_str!("../docs/guide/README.md"))]

macro_rules! pages {
    ($($page:ident),*) => {$(
        #[doc = concat!(include_str!("guide/links.md"), include_str!(concat!("../docs/guide/", stringify!($page), ".md")))]
        pub mod $page {}
    )*};
}

pages!(choosing, locks, elections, leases, fencing, mistakes);
pages!(jobs, partitions, errors, outages, testing, migrating, changing, direct, connecting, observability, keys);
