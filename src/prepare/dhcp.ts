/** Gets the address of a new VIP from DHCP. The leader renews the DHCP lease from then on. */
import { type Clock, sleep } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import { DECLINE_WAIT_MS, DhcpClient, nakText } from '../lan/dhcp/client.ts';
import type { Reply } from '../lan/dhcp/frames.ts';
import { clientText } from '../lan/dhcp/identity.ts';
import { requireLink } from '../lan/links.ts';
import { openDhcpSocket } from '../linux/packets/dhcp-socket.ts';
import { createPacketLink } from '../linux/packets/packet-link.ts';
import { systemCrypto } from '../pki/crypto.ts';
import { probeCodec } from '../vip/frames.ts';
import { hostLinks } from './host.ts';

const MAX_OFFERS = 3;

class Nak extends Error {}

export interface VipOffer {
  readonly address: string;
  readonly dhcp: { readonly clientId: string };
  /** @throws OperatingError `vip-in-use` */
  refuseUsed(): Promise<void>;
  /** Takes the lease, so that the address stays reserved until an agent runs. */
  accept(): Promise<void>;
}

interface OfferOptions {
  readonly clock: Clock;
  readonly printLine: (line: string) => void;
  /** Changes nothing on the server. */
  readonly isDryRun?: boolean;
}

/**
 * Asks the DHCP server for an address. The offered address may turn out to be in use. If the client
 * ID is random, the offer is then declined, and another is requested. If the user gave the client
 * ID, the offer is never declined, because a server blocks a declined address. That address may be
 * reserved for this ID, or be the VIP of a running cluster.
 *
 * @param vip `dhcp` or `dhcp:CLIENT-ID`
 * @throws OperatingError `dhcp-failed`
 */
export async function requestOffer(
  vip: string,
  selector: string | null,
  { clock, printLine, isDryRun = false }: OfferOptions,
): Promise<VipOffer> {
  const given = vip.slice('dhcp:'.length);
  const clientId = given || `holdfast-${systemCrypto().randomHex(6)}`;
  try {
    const link = requireLink(hostLinks(clock), selector ?? '', '');
    printLine(`requesting an address by DHCP on ${link.name} …`);
    const ports = { clock, open: openDhcpSocket, arp: createPacketLink(clock, probeCodec) };
    for (let offers = 1; ; offers++) {
      const client = new DhcpClient(ports, link, clientId);
      const offer = await client.discover('', () => null);
      printLine(`${offer.server} offers ${offer.address} to ${clientText(clientId)}`);
      const user = given === '' && !isDryRun ? await client.userOf(offer.address) : null;
      if (user === null) return vipOffer(client, offer, clientId);
      // The address is leased first and then declined, because servers accept a DHCPDECLINE only
      // for an address that they have leased to the client.
      if ((await client.accept(offer)).type === 'ack') client.decline(offer);
      if (offers === MAX_OFFERS) throw new Error(`${MAX_OFFERS} offered addresses were in use`);
      printLine(
        `${offer.address} is in use by ${user}; asking again in ${DECLINE_WAIT_MS / 1_000} s …`,
      );
      await sleep(clock, DECLINE_WAIT_MS);
    }
  } catch (error) {
    return fail(error);
  }
}

function vipOffer(client: DhcpClient, offer: Reply, clientId: string): VipOffer {
  return {
    address: offer.address,
    dhcp: { clientId },
    async refuseUsed() {
      const mac = await client.userOf(offer.address).catch(fail);
      if (mac === null) return;
      throw new OperatingError({
        code: 'vip-in-use',
        message: `the offered address ${offer.address} is in use by ${mac}`,
        hint: `remove it from that host, or reserve another address for ${clientText(clientId)}`,
        facts: { vip: offer.address, mac },
      });
    },
    async accept() {
      const reply = await client.accept(offer).catch(fail);
      if (reply.type === 'nak') fail(new Nak(nakText(reply)));
    },
  };
}

/**
 * Takes a DHCP lease on an offered address. An offer reserves nothing, so the server may give the
 * address to another client meanwhile. The server is then asked for another offer.
 *
 * @param check throws if the offer is unacceptable. It returns true if the address would be a new
 *   VIP, which is then probed to make sure that it is unused. It returns false for an existing VIP,
 *   which is not probed because the cluster itself answers for it.
 */
export async function takeLease(
  request: () => Promise<VipOffer>,
  check: (offer: VipOffer) => Promise<boolean>,
): Promise<VipOffer> {
  for (let offers = 1; ; offers++) {
    const offer = await request();
    if (await check(offer)) await offer.refuseUsed();
    try {
      await offer.accept();
      return offer;
    } catch (error) {
      if (!(error instanceof Error && error.cause instanceof Nak) || offers === MAX_OFFERS)
        throw error;
    }
  }
}

function fail(cause: unknown): never {
  throw new OperatingError({
    code: 'dhcp-failed',
    message: `cannot get a VIP by DHCP: ${describeError(cause)}`,
    hint: 'check the DHCP server, choose the network with --interface, or give a fixed address',
    cause,
  });
}
