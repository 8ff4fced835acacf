//! The kinds of lock. They differ in whom a place has to wait for, which is their [rule](crate::engine::rule).

pub(crate) mod grant;
mod multi;
mod mutex;
pub(crate) mod name_use;
pub(crate) mod queue_handle;
mod reentrant;
mod rwlock;
mod semaphore;
mod ticket;
pub(crate) mod tries;
mod with;

pub use self::grant::Grant;
pub use self::multi::MultiGuard;
pub use self::mutex::Mutex;
pub use self::reentrant::ReentrantMutex;
pub use self::rwlock::RwLock;
pub use self::semaphore::Semaphore;
pub use self::ticket::Ticket;
