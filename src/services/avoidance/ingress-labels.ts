/**
 * Recognizes the Service of an ingress controller by its labels. Pure.
 *
 * Any replica will do for an ingress controller, so its connections to a dead pod can go to a live
 * one. That is not so for every pod behind port 80. Prometheus, for example, would store the live
 * pod's metrics as the dead pod's. So only the controllers that are known here are redirected.
 */
import type { V1Service } from '@kubernetes/client-node';

/** Labels that only gateways have, whatever their value. The first is the Gateway API's. */
const gatewayLabels = [
  'gateway.networking.k8s.io/gateway-name',
  'gateway.envoyproxy.io/owning-gateway-name',
  'projectcontour.io/owning-gateway-name',
  'ingresscontroller.operator.openshift.io/owning-ingresscontroller',
  'gateway-proxy-id',
  'istio',
];
/** The labels in which charts and manifests name the application. */
const nameLabels = ['app.kubernetes.io/name', 'app', 'k8s-app', 'name', 'run'];
/**
 * The names of controllers. A name may have a prefix or a suffix, as in `rke2-traefik`,
 * `nginx-ingress-microk8s`, or `traefik-internal` for a second release of a chart.
 */
const controllerNames = [
  'ambassador',
  'apisix',
  'contour',
  'edge-stack',
  'envoy',
  'gateway',
  'ingress',
  'ingressgateway',
  'kong',
  'pomerium',
  'traefik',
];
/** A name such as `traefik-prometheus` belongs to a controller's scraper. */
const scraperWords = ['metrics', 'monitoring', 'prometheus'];

/** A Service that was written by hand may have no labels, so its selector counts too. */
export function hasIngressLabels({ metadata, spec }: V1Service): boolean {
  return [metadata?.labels ?? {}, spec?.selector ?? {}].some(
    (labels) =>
      gatewayLabels.some((key) => key in labels) ||
      nameLabels.some((key) => isControllerName(labels[key] ?? '')),
  );
}

function isControllerName(name: string): boolean {
  const has = (word: string): boolean => `-${name}-`.includes(`-${word}-`);
  return controllerNames.some(has) && !scraperWords.some(has);
}
