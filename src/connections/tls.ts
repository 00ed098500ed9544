/** TLS to a server: the options of `tls.connect` for what its url says, and words for a handshake that failed. */
import { readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { type ConnectionOptions, createSecureContext } from 'node:tls'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'

/** What is checked of the certificate of the server: nothing, who signed it, or also whether it is for the host. */
export type TlsCheck = 'none' | 'authority' | 'name'

/** Paths of PEM files: the authority, and the certificate and key of the client. */
export interface TlsFiles {
  readonly ca?: string
  readonly cert?: string
  readonly key?: string
}

export interface Tls {
  readonly check: TlsCheck
  readonly files: TlsFiles
  /** Options that stand in the url itself. */
  readonly inline: ConnectionOptions
  /** The name of authorities that the client brings along. */
  readonly profile: string | undefined
  /** On PostgreSQL: the login is bound to the certificate, where the server offers that. */
  readonly channelBinding: boolean
  /** On PostgreSQL: the handshake begins without asking the server. */
  readonly direct: boolean
}

/**
 * The options for a client, with `extra` of its own. The files are read again for
 * each connection, since certificates are renewed while a process runs: do not copy
 * the answer. Throws 'engine-refused' when they are of no use now.
 */
export function tlsOptions<Extra extends object>(server: string, tls: Tls, extra: Extra): ConnectionOptions & Extra {
  let read = readFiles(server, tls)
  const options = {
    ...tls.inline,
    // Always given, so that NODE_TLS_REJECT_UNAUTHORIZED has no say.
    rejectUnauthorized: tls.check !== 'none',
    ...(tls.check === 'authority' ? { checkServerIdentity: () => undefined } : {}),
    ...extra,
  }
  for (const name of Object.keys(tls.files) as (keyof TlsFiles)[]) {
    const get = (): string | undefined => {
      try {
        read = readFiles(server, tls)
      } catch {
        // They are being replaced. Clients ask in the listener of a socket, where an error would end the process.
      }
      return read[name]
    }
    Object.defineProperty(options, name, { get, enumerable: true, configurable: true })
  }
  return options
}

/** The name for the handshake, by which hosters choose the certificate. An IP address is not sent (RFC 6066, section 3). */
export const serverName = (host: string): { readonly servername?: string } => (host === '' || isIP(host) !== 0 ? {} : { servername: host })

function readFiles(server: string, { files, inline }: Tls): { readonly [Name in keyof TlsFiles]: string } {
  try {
    const read: Record<string, string> = {}
    for (const [name, path] of Object.entries(files) as [string, string][]) {
      read[name] = readFileSync(path, 'utf8')
      // With an empty list of authorities, Node.js trusts its own.
      if (!read[name].includes('-----BEGIN ')) throw new Error(`${path} is not in PEM format`)
    }
    createSecureContext({ ...inline, ...read, ca: [] })
    return read
  } catch (error) {
    throw new HeadraceError(
      'engine-refused',
      `The certificates in the url of ${server} cannot be used: ${errorMessage(error, 300)}. Correct sslrootcert, or sslcert, sslkey and sslpassword.`,
    )
  }
}

/** By the text, which is all that some clients hand on: what the server has, and the remedy. */
type TlsProblem = readonly [RegExp, string, string]

const timeProblems: readonly TlsProblem[] = [
  [
    /certificate has expired/,
    'has an expired certificate',
    'Renew the certificate or its CA certificate, or correct the clock of this machine.',
  ],
  [
    /certificate is not yet valid/,
    'has a certificate that is not yet valid',
    'Correct the clock of this machine, or of the machine that issued the certificate.',
  ],
]

/** What to do when a client has `message` that a certificate has expired or is not yet valid; else null. */
export const certificateTimeRemedy = (message: string): string | null =>
  timeProblems.find(([pattern]) => pattern.test(message))?.[2] ?? null

const problems: readonly TlsProblem[] = [
  ...timeProblems,
  [
    /alert certificate expired/,
    'refuses the certificate of this client as expired',
    'Renew the certificate that sslcert in the url points to.',
  ],
  [
    /Hostname\/IP does not match certificate's altnames/,
    'has a certificate for another host',
    'Connect with a host name that the certificate lists, or verify only the CA: add sslmode=verify-ca&sslrootcert=FILE to the url.',
  ],
  [
    /self.signed certificate|unable to (get (local )?issuer|verify the first) certificate|certificate signature failure|invalid CA certificate|unsu\w+ certificate purpose/,
    'has a certificate that is not trusted here',
    'Specify the certificate of the CA that signed it: add sslmode=verify-full&sslrootcert=FILE to the url.',
  ],
  [
    /alert (certificate \w+|bad certificate|unknown ca|handshake failure)/,
    'refuses the TLS handshake',
    'If the server requires a client certificate, specify a certificate that the server trusts: add sslcert=FILE&sslkey=FILE to the url.',
  ],
  [
    /erver does not support (SSL|secure) connection|wrong version number|packet length too long/,
    'does not accept encrypted connections on this port',
    'Enable TLS on the server (on PostgreSQL: ssl = on), or correct the port. For plain text, turn TLS off in the url.',
  ],
]

/**
 * The error when the client of the server `server` has `message` that TLS failed; else null.
 * Such a server counts as away, since a certificate may be renewed, or be that of somebody
 * in between: what was accepted waits, and is not blamed. A first start does not wait (`isTlsFailure`).
 */
export function tlsFailure(server: string, message: string, details: object = {}): HeadraceError | null {
  for (const [pattern, what, remedy] of problems) {
    const found = pattern.exec(message)
    if (found === null) continue
    // OpenSSL puts its codes and the path of its source around the cause.
    const reason = message.includes('SSL routines') ? found[0] : (message.slice(0, 300).split('\n')[0] ?? '').replace(/[.:\s]+$/, '')
    return new HeadraceError('engine-unavailable', `${server} ${what}: ${reason}. ${remedy}`, { details: { ...details, tls: true } })
  }
  return null
}
