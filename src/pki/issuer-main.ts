/** Entry point of the thread that runs the X.509 library for the agent. */
import { parentPort } from 'node:worker_threads';
import { describeError, OperatingError, type OperatingErrorInit } from '../base/errors.ts';
import { type IssuerCall, type IssuerReply, inlineIssuer } from './issuer.ts';

function serialize(error: unknown): OperatingErrorInit {
  if (!(error instanceof OperatingError))
    return { code: 'internal', message: describeError(error) };
  const { code, message, hint } = error;
  return { code, message, ...(hint !== undefined && { hint }) };
}

async function serve({ id, operation, input }: IssuerCall): Promise<void> {
  const result = await inlineIssuer(operation, input).catch(serialize);
  parentPort?.postMessage({ id, result } satisfies IssuerReply);
}

parentPort?.on('message', (call: IssuerCall) => void serve(call));
