//! The daemon's commands that change which node is Primary: `primary` and `secondary` (`change_role`), `primary
//! --force` (`force_primary`), and `move` (`move_resource`, with its dry run in `move_plan`). The other modules hold
//! the checks and steps around them.

pub(crate) mod accept_loss;
pub(crate) mod assumed_clean;
pub(crate) mod catch_up;
pub(crate) mod change_role;
pub(crate) mod destination;
pub(crate) mod differing_copy;
pub(crate) mod first_primary;
pub(crate) mod force_primary;
pub(crate) mod majority;
pub(crate) mod manual_placement;
pub(crate) mod move_plan;
pub(crate) mod move_resource;
pub(crate) mod pre_promote;
