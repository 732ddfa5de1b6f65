/** Connects {@link Routing} to the kernel and to its two child processes. */
import type { Logger } from '../../base/log.ts';
import { interfacesTowards } from '../../linux/netlink/routes.ts';
import { BgpProcess } from './bgp-process.ts';
import { RouteProcess } from './route-process.ts';
import { Routing, type RoutingDeps } from './routing.ts';

type Deps = Omit<RoutingDeps, 'bgp' | 'route' | 'interfacesTowards'> & { readonly log: Logger };

export function createRouting(deps: Deps): Routing {
  // `onChange` is deferred to a microtask, because a process may report a change while the agent is
  // in the middle of placing VIPs, which the callback would reenter.
  const common = { ...deps, onChange: () => queueMicrotask(deps.onChange) };
  const bgp = new BgpProcess(common);
  return new Routing({ ...common, bgp, route: new RouteProcess(common), interfacesTowards });
}
