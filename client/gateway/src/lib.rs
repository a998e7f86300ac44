//! The gateway between regions.
