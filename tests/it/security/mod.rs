//! ACLs, TLS, authentication of the cluster bus, file modes, and malformed input.

mod acl;
mod acl_config_rewrite;
mod acl_roles;
mod bad_input;
mod bus_auth;
mod bus_password;
mod deleted_values;
mod file_modes;
mod forged_lines;
mod key_names;
mod revocation;
mod tls;
