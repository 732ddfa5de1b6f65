/** Reduces a failing scenario to what matters for its failure. Pure but for the injected replay. */
import { type Configuration, isFault, type Scenario, type ServicePlan } from './scenario.ts';

/**
 * Tries each simplification once, and keeps those with which the scenario still fails. A replay
 * takes most of a minute, so this does not search for the smallest scenario.
 */
export async function shrink(
  scenario: Scenario,
  stillFails: (candidate: Scenario) => Promise<boolean>,
): Promise<Scenario> {
  let smallest = scenario;
  const tried = new Set([JSON.stringify(scenario)]);
  for (const simplify of simplifications(scenario)) {
    const candidate = simplify(smallest);
    const key = JSON.stringify(candidate);
    if (tried.has(key)) continue;
    tried.add(key);
    if (await stillFails(candidate)) smallest = candidate;
  }
  return smallest;
}

type Simplification = (scenario: Scenario) => Scenario;

function simplifications({ steps, configuration }: Scenario): Simplification[] {
  const withoutSteps = steps.toReversed().map(
    (step): Simplification =>
      (it) => ({ ...it, steps: it.steps.filter((other) => other !== step) }),
  );
  const withoutServices = configuration.services.map(({ name }) => withoutService(name));
  return [
    (it) => ({ ...it, steps: [] }),
    ...withoutSteps,
    (it) => ({
      ...it,
      steps: it.steps.map((step) => (isFault(step) ? { ...step, overlaps: false } : step)),
    }),
    (it) => ({ ...it, network: 'plain' }),
    ({ configuration: { timing: _, ...configuration }, ...it }) => ({ ...it, configuration }),
    ({ configuration: { strictArp: _, ...configuration }, ...it }) => ({ ...it, configuration }),
    ({ configuration: { history: _, ...configuration }, ...it }) => ({ ...it, configuration }),
    withoutSecondLink,
    ...withoutServices,
    configuring(({ services, controlPlane }) => ({
      controlPlane: services.length > 0 ? null : controlPlane,
    })),
    configuring(({ services }) => ({ services: services.map(simplest) })),
  ];
}

function configuring(change: (before: Configuration) => Partial<Configuration>): Simplification {
  return (it) => ({ ...it, configuration: { ...it.configuration, ...change(it.configuration) } });
}

function withoutSecondLink(scenario: Scenario): Scenario {
  const { secondLink: _, ...configuration } = scenario.configuration;
  const services = configuration.services.map(({ isOnSecondLink: _, ...service }) => service);
  const steps = scenario.steps.filter(({ kind }) => kind !== 'recreated-link');
  return { ...scenario, configuration: { ...configuration, services }, steps };
}

/** Also drops the steps that edit it. Keeps it if no client would remain. */
function withoutService(name: string): Simplification {
  return (scenario) => {
    const services = scenario.configuration.services.filter((service) => service.name !== name);
    if (services.length === 0 && scenario.configuration.controlPlane === null) return scenario;
    const steps = scenario.steps.filter((step) => !('service' in step) || step.service !== name);
    return configuring(() => ({ services }))({ ...scenario, steps });
  };
}

function simplest(service: ServicePlan): ServicePlan {
  const { families, protocols } = service;
  const single = { families: families.slice(0, 1), protocols: protocols.slice(0, 1) };
  return { ...service, ...single, sourceRanges: 'none' };
}
