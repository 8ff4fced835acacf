//! What the parts of a session that use the same name share, for as long as one of them exists.

use std::any::Any;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use crate::sync::lock;

/// Shared values by their names. All values have the same type.
#[derive(Debug, Default)]
pub(crate) struct PerName(Mutex<HashMap<Box<str>, Weak<dyn Any + Send + Sync>>>);

impl PerName {
    /// Returns the value of this name, or a new one if nobody has it.
    pub(crate) fn get<T: Any + Send + Sync>(&self, name: &str, new: impl FnOnce() -> T) -> Arc<T> {
        let mut values = lock(&self.0);
        if let Some(value) = values.get(name).and_then(Weak::upgrade) {
            return value.downcast().expect("all values have one type");
        }
        // Remove unused ones whenever the map is full.
        if values.len() == values.capacity() {
            values.retain(|_, value| value.strong_count() > 0);
        }
        let value = Arc::new(new());
        let weak: Weak<T> = Arc::downgrade(&value);
        values.insert(name.into(), weak);
        value
    }

    /// Returns whether somebody has the value of this name.
    pub(crate) fn contains(&self, name: &str) -> bool {
        lock(&self.0).get(name).is_some_and(|value| value.strong_count() > 0)
    }
}
