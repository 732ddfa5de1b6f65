/** Classifies HAProxy's directives. A directive that is not listed here is reported. */
import type { Findings } from './balancer.ts';
import type { Line } from './haproxy-syntax.ts';
import { blocker, keywords, type Remark } from './source.ts';

/** Global settings of the process, its logs and its TLS library, which need no translation. */
const isIgnorableGlobal = keywords(`log log-* chroot user group uid gid daemon pidfile stats node
  description master-worker mworker-* nbproc nbthread thread-group* cpu-* ulimit-n fd-hard-limit
  maxconn maxpipes maxssl* maxcomp* maxzlibmem tune.* ssl-* ca-base crt-base issuers-chain-path
  spread-checks max-spread-checks quiet debug zero-warning hard-stop-after grace close-spread-time
  server-state-* unix-bind localpeer external-check insecure-* h1-* httpclient.* noepoll nopoll
  nosplice noreuseport set-dumpable strict-limits expose-* profiling.* setcap default-path`);

/** Options that select the kind of health check. The last one counts. */
export const isCheckOption = keywords('httpchk smtpchk ssl-hello-chk *-check');

/**
 * Directives that the other `haproxy*.ts` files translate. Those files report any use that they
 * cannot translate.
 */
const isTranslated = keywords(`bind mode default_backend use_backend server default-server balance
  acl tcp-request http-check tcp-check enabled disabled retries retry-on`);

const isTranslatedOption = keywords('allbackups redispatch');

/**
 * Directives that are no obstacle to a migration: logging, timeouts, socket tuning, and HTTP
 * settings that have no effect in TCP mode. Of the timeouts, only `timeout check` is translated, in
 * haproxy-check.ts.
 */
const isIgnorable =
  keywords(`log log-* error-log-format description id timeout contimeout clitimeout
  srvtimeout backlog bind-process clitcpka-* srvtcpka-* fullconn hash-type stats
  load-server-state-from-file server-state-file-name errorfile* errorloc* http-error http-reuse
  compression unique-id-* capture max-keep-alive-queue monitor-uri stick-table`);

const isIgnorableOption = keywords(`tcplog httplog httpslog dontlog* log* socket-stats contstats
  abortonclose *tcpka tcp-smart-* splice-* nolinger independent-streams forwardfor
  forwarded originalto http-* httpclose forceclose accept-invalid-* h1-* prefer-last-server
  idle-close-on-response checkcache`);

export const noConnectionLimit = 'Holdfast sets no connection limit';

export function reviewGlobal(lines: readonly Line[]): readonly Remark[] {
  return lines.flatMap((line) => {
    const keyword = line.words[line.words[0] === 'no' ? 1 : 0] ?? '';
    return isIgnorableGlobal(keyword) ? [] : [blocker(line, keyword, 'unsupported global setting')];
  });
}

/** Reports each line of a TCP proxy that is neither translated nor harmless. */
export function reviewProxy(lines: readonly Line[], findings: Findings): void {
  for (const line of lines) {
    const [keyword = '', option = ''] = line.words.slice(line.words[0] === 'no' ? 1 : 0);
    if (keyword === 'option') {
      const isKnown =
        isIgnorableOption(option) || isCheckOption(option) || isTranslatedOption(option);
      if (!isKnown) findings.reject(line, `option ${option} is not supported`);
    } else if (keyword === 'maxconn') findings.note(line, keyword, noConnectionLimit);
    else if (keyword === 'email-alert') findings.note(line, keyword, 'Holdfast sends no mail');
    else if (!isTranslated(keyword) && !isIgnorable(keyword)) {
      findings.reject(line, `${keyword} is not supported`);
    }
  }
}

export interface OptionSyntax {
  readonly isFlag: (word: string) => boolean;
  readonly takesValue: (word: string) => boolean;
}

export const bindOptions: OptionSyntax = {
  isFlag: keywords('v4v6 v6only transparent tfo defer-accept'),
  takesValue: keywords('name id backlog process thread shards nice tcp-ut maxconn'),
};

export const serverOptions: OptionSyntax = {
  isFlag: keywords(`check check-ssl check-send-proxy backup disabled enabled ssl send-proxy
    send-proxy-v2 tfo no-*`),
  takesValue: keywords(`weight inter fastinter downinter rise fall port verify verifyhost ca-file
    crt check-sni check-alpn sni id cookie init-addr resolvers resolve-prefer maxconn minconn
    maxqueue slowstart on-marked-down on-marked-up observe on-error error-limit pool-* tcp-ut`),
};

/**
 * The options of a line from word `start` on, in order. An option that takes no value gets an empty
 * one. Parsing stops at the first unknown option, because the next word may be its secret value,
 * which must not be reported as another unknown option.
 */
export function optionsOf(
  line: Line,
  start: number,
  { isFlag, takesValue }: OptionSyntax,
  findings: Findings,
): readonly (readonly [name: string, value: string])[] {
  const options: (readonly [string, string])[] = [];
  for (let at = start; at < line.words.length; at++) {
    const name = line.words[at] ?? '';
    if (isFlag(name)) options.push([name, '']);
    else if (takesValue(name)) options.push([name, line.words[++at] ?? '']);
    else {
      findings.reject(line, `the ${line.words[0]} option ${name} is not supported`);
      break;
    }
  }
  return options;
}
