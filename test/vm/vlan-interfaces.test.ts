/** Claims and probes on a host with VLAN interfaces, which need 8021q. Runs in the test VM. */
import { addNamespace, cable, enterFreshNamespace, run } from '../conformance/netns.ts';
import { testOtherVlans } from '../conformance/other-vlans.ts';

run('modprobe 8021q');
enterFreshNamespace();
const peer = addNamespace('peer');
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
for (const id of [20, 30]) run(`ip link add link eth0 name eth0.${id} up type vlan id ${id}`);

const untagged = { '02:aa:00:00:00:01': null };
const onVlan20 = { '02:aa:00:00:00:20': 20 };
const onVlan30 = { '02:aa:00:00:00:30': 30 };

testOtherVlans({ peer, link: 'eth0', elsewhere: onVlan20, onNetwork: untagged });
testOtherVlans({
  peer,
  link: 'eth0.20',
  elsewhere: { ...untagged, ...onVlan30 },
  onNetwork: onVlan20,
});
