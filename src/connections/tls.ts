/** Builds the `tls.connect` options from the TLS settings in a server's URL, and creates helpful errors for failed handshakes. */
import { readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { type ConnectionOptions, createSecureContext } from 'node:tls'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'

/** The server's certificate is verified not at all ('none'), by its CA ('authority'), or by its CA and host name ('name'). */
export type TlsCheck = 'none' | 'authority' | 'name'

/** The paths of PEM files. */
export interface TlsFiles {
  readonly ca?: string
  readonly cert?: string
  readonly key?: string
}

export interface Tls {
  readonly check: TlsCheck
  readonly files: TlsFiles
  /** The TLS options whose values are written directly in the URL. */
  readonly inline: ConnectionOptions
  /** The name of a set of CA certificates that the client library ships with. */
  readonly profile: string | undefined
  /** PostgreSQL only: true if the login is tied to the server's certificate, when the server supports that. */
  readonly channelBinding: boolean
  /** PostgreSQL only: true if the TLS handshake starts immediately, without first asking the server whether it supports TLS. */
  readonly direct: boolean
}

/**
 * Returns the TLS options for a client library, merged with the library-specific options in `extra`. Do not copy the
 * returned object: its getters read the certificate files again for each connection, because certificates are renewed
 * while a process runs. Throws 'engine-refused' if the files are unusable at the time of this call.
 */
export function tlsOptions<Extra extends object>(server: string, tls: Tls, extra: Extra): ConnectionOptions & Extra {
  let read = readFiles(server, tls)
  const options = {
    ...tls.inline,
    // Always set `rejectUnauthorized`, so that NODE_TLS_REJECT_UNAUTHORIZED has no effect.
    rejectUnauthorized: tls.check !== 'none',
    ...(tls.check === 'authority' ? { checkServerIdentity: () => undefined } : {}),
    ...extra,
  }
  for (const name of Object.keys(tls.files) as (keyof TlsFiles)[]) {
    const get = (): string | undefined => {
      try {
        read = readFiles(server, tls)
      } catch {
        // The TLS files are probably being replaced, so use their previous contents. Client libraries call this getter in a
        // socket listener, where an exception would crash the process.
      }
      return read[name]
    }
    Object.defineProperty(options, name, { get, enumerable: true, configurable: true })
  }
  return options
}

/** Hosting providers select the certificate by this name (SNI). An IP address is not sent (RFC 6066, section 3). */
export const serverName = (host: string): { readonly servername?: string } => (host === '' || isIP(host) !== 0 ? {} : { servername: host })

function readFiles(server: string, { files, inline }: Tls): { readonly [Name in keyof TlsFiles]: string } {
  try {
    const read: Record<string, string> = {}
    for (const [name, path] of Object.entries(files) as [string, string][]) {
      read[name] = readFileSync(path, 'utf8')
      // Refuse a file without PEM data. Given an empty list of CAs, Node.js would trust its built-in CAs.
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

/** A pattern, the problem and the remedy. Failures are matched by message, because some libraries pass on nothing else. */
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

/** Returns null unless the message says that a certificate has expired or is not yet valid. */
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
 * Converts a client's error message about a TLS failure to 'engine-unavailable'. Returns null for any other message.
 *
 * The failure counts as transient, because the certificate may be renewed, or may belong to a man in the middle. Work
 * that was already accepted therefore waits and is not blamed for the failure. A first start fails immediately instead
 * of waiting (see `isTlsFailure`).
 */
export function tlsFailure(server: string, message: string, details: object = {}): HeadraceError | null {
  for (const [pattern, what, remedy] of problems) {
    const found = pattern.exec(message)
    if (found === null) continue
    // Keep only the cause from an OpenSSL message, which also contains error codes and the path of a source file.
    const reason = message.includes('SSL routines') ? found[0] : (message.slice(0, 300).split('\n')[0] ?? '').replace(/[.:\s]+$/, '')
    return new HeadraceError('engine-unavailable', `${server} ${what}: ${reason}. ${remedy}`, { details: { ...details, tls: true } })
  }
  return null
}
