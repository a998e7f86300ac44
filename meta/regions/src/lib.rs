//! The change log, the members of a volume, and the federation.
