/** Each address: who has it, since when, and who reaches it. */
import { type Html, html } from '../html.ts';
import type { Shown } from '../shown.ts';
import { age, dot } from './words.ts';

export function addresses({ document, wallNowMs }: Shown): Html | null {
  // Of a single one, the first sentence says all.
  if (document.vips.length < 2) return null;
  const rows = document.vips.map((vip) => {
    const { address, holder, since, interface: link, observedBy, reason } = vip;
    const unreached = Object.entries(observedBy).filter(([, reached]) => reached === false);
    const reached = Object.entries(observedBy).filter(([, each]) => each === true);
    const isWell = holder !== null && unreached.length === 0;
    return html`
      <tr>
        <th scope="row">${dot(isWell)}${address}</th>
        <td>${holder ?? 'none'}${holder !== null && link !== null ? ` on ${link}` : null}</td>
        <td>${holder === null || since === null ? null : `for ${age(since, wallNowMs)}`}</td>
        <td>
          ${reached.length === 0 ? null : `reached by ${reached.map(([name]) => name).join(', ')}`}
          ${unreached.map(([name]) => html` <strong>not reached by ${name}</strong>`)}
        </td>
        <td>${reason}</td>
      </tr>`;
  });
  return html`
    <section>
      <h2>VIPs</h2>
      <table>
        <thead>
          <tr><th>address</th><th>holder</th><th>since</th><th>seen</th><th>reason</th></tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>`;
}
