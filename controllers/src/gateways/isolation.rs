//! Plans without the classes, Gateways and routes that make the plan panic.
//!
//! Invariant: a panic costs no Gateway its Service, and no namespace its hosts.

use std::sync::Arc;

use pintle_client::Key;
use pintle_client::failures::Failure;
use pintle_client::object::reference;
use pintle_rules::gateways::api::{Gateway, GatewayClass, HttpRoute};

use super::hosts::OWNERS;
use super::plan::{self, Plan, World, service_of};
use super::routes;
use crate::runtime::isolate;

pub(super) struct Isolated {
    pub plan: Plan,
    /// The Gateways that are not in the plan, and that agents serve as before.
    pub unplanned: Vec<Arc<Gateway>>,
    pub failures: Vec<Failure>,
}

#[derive(Clone, Copy)]
enum Object<'w> {
    Class(&'w Arc<GatewayClass>),
    Gateway(&'w Arc<Gateway>),
    Route(&'w Arc<HttpRoute>),
}

pub(super) fn plan(world: &World<'_>) -> Isolated {
    // In this order, so that a route is left out rather than its Gateway.
    let mut objects: Vec<_> = world.classes.iter().map(Object::Class).collect();
    objects.extend(world.gateways.iter().map(Object::Gateway));
    objects.extend(world.routes.iter().map(Object::Route));
    let (mut plan, failed) = isolate(&objects, |objects| plan_only(objects, world));

    let mut unplanned = Vec::new();
    let mut failures = Vec::new();
    for (object, panic) in failed {
        let about = match object {
            Object::Class(class) => {
                let name = class.metadata.name.as_deref().unwrap_or_default();
                unplanned.extend(world.gateways.iter().filter(|one| one.spec.gateway_class_name == name).cloned());
                reference(&**class)
            }
            Object::Gateway(gateway) => {
                unplanned.push(Arc::clone(gateway));
                reference(&**gateway)
            }
            Object::Route(route) => {
                keep_host_owners(route, &mut plan);
                reference(&**route)
            }
        };
        failures.push(Failure::panicked("gateways", about, &panic));
    }

    plan.services.extend(unplanned.iter().map(|gateway| (service_of(&Key::of(&gateway.metadata)), None)));
    Isolated { plan, unplanned, failures }
}

fn plan_only(objects: &[Object<'_>], world: &World<'_>) -> Plan {
    let mut classes = Vec::new();
    let mut gateways = Vec::new();
    let mut routes = Vec::new();
    for object in objects {
        match *object {
            Object::Class(class) => classes.push(Arc::clone(class)),
            Object::Gateway(gateway) => gateways.push(Arc::clone(gateway)),
            Object::Route(route) => routes.push(Arc::clone(route)),
        }
    }
    plan::plan(&World {
        budgets: world.budgets,
        classes: &classes,
        gateways: &gateways,
        routes: &routes,
        named: world.named,
        now: world.now.clone(),
    })
}

/// Leaves the route's Gateways unchanged if their hosts have owners. Without the route, its hosts would seem free.
fn keep_host_owners(route: &HttpRoute, plan: &mut Plan) {
    for parent in route.spec.parent_refs.iter().filter(|parent| routes::names_gateway(parent)) {
        let namespace = parent.object.namespace.as_deref().or(route.metadata.namespace.as_deref());
        let gateway = Key::new(namespace.unwrap_or_default(), parent.object.name.as_str());
        if let Some(service) = plan.services.get_mut(&service_of(&gateway)) {
            service
                .take_if(|service| service.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(OWNERS)));
        }
    }
}
