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
  'gateway-proxy-id',
  'istio',
];
/** The labels in which charts and manifests name the application. */
const nameLabels = ['app.kubernetes.io/name', 'app', 'k8s-app', 'name', 'run'];
/**
 * The names of controllers. A name may have a prefix, as in `rke2-traefik`, `haproxy-ingress` or
 * `3scale-kourier-gateway`.
 */
const controllerNames = [
  'ambassador',
  'apisix',
  'contour',
  'edge-stack',
  'envoy',
  'gateway',
  'ingress',
  'ingress-controller',
  'ingress-nginx',
  'ingressgateway',
  'kong',
  'pomerium',
  'traefik',
];

/** A Service that was written by hand may have no labels, so its selector counts too. */
export function hasIngressLabels({ metadata, spec }: V1Service): boolean {
  return [metadata?.labels ?? {}, spec?.selector ?? {}].some(
    (labels) =>
      gatewayLabels.some((key) => key in labels) ||
      nameLabels.some((key) => controllerNames.some((it) => `-${labels[key]}`.endsWith(`-${it}`))),
  );
}
