/** Gets the address of a new VIP from DHCP. The leader keeps the lease from then on. */
import type { Clock } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { DhcpClient, nakText } from '../../lan/dhcp/client.ts';
import { requireLink } from '../../lan/links.ts';
import { openDhcpSocket } from '../../linux/packets/dhcp-socket.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import { hostLinks } from './host.ts';

const maxOffers = 3;

class Nak extends Error {}

export interface VipOffer {
  readonly address: string;
  readonly dhcp: { readonly clientId: string };
  /** Takes the lease, so that the address stays reserved until an agent runs. */
  accept(): Promise<void>;
}

/**
 * @param vip `dhcp` or `dhcp:CLIENT-ID`
 * @throws OperatingError `dhcp-failed`
 */
export async function requestOffer(
  vip: string,
  selector: string | null,
  { clock, say }: { readonly clock: Clock; readonly say: (line: string) => void },
): Promise<VipOffer> {
  const clientId = vip.slice('dhcp:'.length) || `holdfast-${systemCrypto().randomHex(6)}`;
  try {
    const link = requireLink(hostLinks(clock), selector ?? '', '');
    say(`requesting an address by DHCP on ${link.name} …`);
    const client = new DhcpClient({ clock, open: openDhcpSocket }, link, clientId);
    const offer = await client.discover('', () => null);
    say(`${offer.server} offers ${offer.address} to the client ID ${clientId}`);
    return {
      address: offer.address,
      dhcp: { clientId },
      async accept() {
        const reply = await client.accept(offer).catch(fail);
        if (reply.type === 'nak') fail(new Nak(nakText(reply)));
      },
    };
  } catch (error) {
    return fail(error);
  }
}

/**
 * Takes a lease on the first offer that passes `check`. An offer reserves nothing, so the server
 * may give its address to another client meanwhile, and is then asked for another.
 */
export async function takeLease(
  request: () => Promise<VipOffer>,
  check: (offer: VipOffer) => Promise<unknown>,
): Promise<VipOffer> {
  for (let offers = 1; ; offers++) {
    const offer = await request();
    await check(offer);
    try {
      await offer.accept();
      return offer;
    } catch (error) {
      if (!(error instanceof Error && error.cause instanceof Nak) || offers === maxOffers)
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
