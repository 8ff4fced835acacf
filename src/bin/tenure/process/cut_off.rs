//! Warns of a slot that `--at-most-once` has used up, and whose command could not run to its end.

use std::mem::DropGuard;

use tenure::{Loss, Session};

use super::held::{Hold, SlotRules};
use crate::output::Output;

/// Returns a guard that warns unless it is dismissed, because a signal, a loss and an error each have their own way out.
#[must_use = "a guard that is dropped at once warns at once"]
pub(super) fn warn_on_drop(
    hold: &Hold,
    output: Output,
) -> DropGuard<Option<String>, impl FnOnce(Option<String>) + use<>> {
    DropGuard::new(warning(hold), move |warning| {
        if let Some(warning) = warning {
            output.note(warning);
        }
    })
}

/// Returns `None` if another machine can run the slot, or the hold is no slot.
fn warning(hold: &Hold) -> Option<String> {
    let Hold::Slot(slot, SlotRules { at_most_once: true, .. }) = hold else { return None };
    Some(format!(
        "{}: slot {} was cut off, and because of --at-most-once no machine will run it again; \
         to repeat it, give this slot to `tenure once --again`",
        slot.name(),
        slot.id(),
    ))
}

/// Does what [`Hold::safe`] does. If it fails or is dropped, it warns of a slot that is cut off by that.
pub(crate) async fn safe_or_warn(hold: &Hold, session: &Session, output: Output) -> Result<(), Loss> {
    let warning = warn_on_drop(hold, output);
    hold.safe(session).await?;
    DropGuard::dismiss(warning);
    Ok(())
}
