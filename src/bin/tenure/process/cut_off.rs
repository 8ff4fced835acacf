//! Warns of a slot that `--at-most-once` has used up, and whose command could not run to its end.

use tenure::{Loss, Session};

use super::held::{Hold, SlotRules};
use crate::output::Output;

/// Is printed when it is dropped, because a signal, a loss and an error each have their own way out.
#[must_use = "a warning that is dropped at once is printed at once"]
pub(super) struct CutOffWarning {
    /// `None` if another machine can run the slot, or the hold is no slot.
    message: Option<String>,
    output: Output,
}

impl CutOffWarning {
    pub(super) fn new(hold: &Hold, output: Output) -> Self {
        let Hold::Slot(slot, SlotRules { at_most_once: true, .. }) = hold else {
            return Self { message: None, output };
        };
        let message = format!(
            "{}: slot {} was cut off, and because of --at-most-once no machine will run it again; \
             to repeat it, give this slot to `tenure once --again`",
            slot.name(),
            slot.id(),
        );
        Self { message: Some(message), output }
    }

    pub(super) fn dismiss(mut self) {
        self.message = None;
    }
}

impl Drop for CutOffWarning {
    fn drop(&mut self) {
        if let Some(message) = &self.message {
            self.output.note(message);
        }
    }
}

/// Does what [`Hold::safe`] does. If it fails or is dropped, it warns of a slot that is cut off by that.
pub(crate) async fn safe_or_warn(hold: &Hold, session: &Session, output: Output) -> Result<(), Loss> {
    let warning = CutOffWarning::new(hold, output);
    hold.safe(session).await?;
    warning.dismiss();
    Ok(())
}
