//! ACLs, TLS, authentication of the cluster bus, and malformed input.

mod acl;
mod acl_config_rewrite;
mod acl_roles;
mod bad_input;
mod bus_auth;
mod tls;
