/**
 * Parses the parameters of a server URL, in the same way for every kind of server. Client libraries ignore unknown
 * parameters. Without this check, a TLS parameter that is misspelled or meant for another library would leave the
 * connection unencrypted.
 *
 * Invariants:
 * - Each parameter must be a TLS parameter, a parameter of the client library, or known to be harmless. Any other
 *   parameter is refused.
 * - Error messages never include a parameter's value, because the value may be a password.
 */
import { unescape as decoded } from 'node:querystring'
import { HeadraceError } from '../std/errors/errors.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import type { Tls } from './tls.ts'
import { normalizeName, isTlsParameter, type Parameter, tlsNames, tlsOf } from './tls-parameters.ts'

export interface UrlDialect {
  /** The URL parameters that the client library reads, in that library's spelling. */
  readonly parameters: readonly string[]
  /** The names of the CA certificate sets that the client library ships with, for use in `ssl=NAME`. */
  readonly profiles?: readonly string[]
}

export interface ServerUrl {
  /** The URL with only those parameters that the client library reads. */
  readonly url: string
  readonly parameters: ReadonlyMap<string, string>
  /** False if the URL disables TLS, and undefined if the URL does not specify it. */
  readonly tls: Tls | false | undefined
}

/**
 * Parameters that belong to other clients (Prisma, libpq, JDBC, Go, Rails, Doctrine) or that hosting providers add.
 * They are ignored, because several programs often share one URL.
 */
const ignoredParameters = new Set(
  `schema connection_limit pool_timeout connect_timeout socket_timeout socket pgbouncer statement_cache_size max_connection_lifetime
  max_idle_connection_lifetime supa workaround pooler endpoint dbname database target_session_attrs keepalives keepalives_idle keepalives_interval
  keepalives_count tcp_user_timeout sslsni sslcompression gssencmode application_name search_path currentSchema prepareThreshold timezone
  charset collation encoding serverVersion serverTimezone useUnicode characterEncoding autoReconnect allowPublicKeyRetrieval parseTime loc
  timeout pool pool_size pool_max_conns pool_min_conns reconnect prepared_statements connection_timeout pipelining noBackslashEscapes`
    .split(/\s+/)
    .map(normalizeName),
)

/** `ssl={…}` can contain a private key. */
const isSecret = ({ name, value }: Parameter): boolean => /password/i.test(name) || value.startsWith('{')

/**
 * Splits a URL into its TLS configuration and the part for the client library. `server` is the name for error messages,
 * such as "MySQL 'wallet'". Throws 'option-invalid' or 'option-unknown'.
 */
export function parseServerUrl(server: string, url: string, { parameters: clientNames, profiles = [] }: UrlDialect): ServerUrl {
  const [base, query, fragment] = splitUrl(url)
  const invalid = (why: string): HeadraceError => new HeadraceError('option-invalid', `The url of ${server} ${why}.`)
  const path = base.replace(/^[^/]*\/\/(?:.*@)?/, '')
  const misplaced = [...`${path} ${fragment}`.matchAll(/[#?&;,/]([\w-]+)=/g), ...query.matchAll(/[?;,]([\w-]+)=/g)]
  if (misplaced.some(([, name = '']) => isTlsParameter(name) || /^(ssl|tls)/i.test(name)))
    throw invalid('has a TLS parameter in a position where it is not read: put & between parameters, and ? before the first')
  const clientParameters: string[] = []
  const parameters = new Map<string, string>()
  const tlsParameters: Parameter[] = /^\s*(rediss|amqps):/i.test(base) ? [{ name: 'its scheme', value: 'true' }] : []
  // After an unescaped ? or & in a password, the rest looks like a parameter, whose name error messages must not show.
  let mayBeSecret = (query + fragment).includes('@')
  for (const raw of query.split('&').filter((each) => each !== '')) {
    const [name = '', ...rest] = raw.split('=').map((part) => decoded(part.replaceAll('+', ' ')))
    const parameter = { name, value: rest.join('=') }
    if (normalizeName(name) === 'gssencmode' && /^require$/i.test(parameter.value))
      throw invalid('requires GSSAPI encryption, which its client does not support: write sslmode=require instead of gssencmode')
    if (isTlsParameter(name)) tlsParameters.push(parameter)
    else if (clientNames.includes(name)) {
      clientParameters.push(raw)
      parameters.set(name, parameter.value)
    } else if (!ignoredParameters.has(normalizeName(name))) throw unknownParameterError(server, name, mayBeSecret, clientNames)
    mayBeSecret ||= isSecret(parameter)
  }
  return {
    url: clientParameters.length === 0 ? base : `${base}?${clientParameters.join('&')}`,
    parameters,
    tls: tlsOf(`The url of ${server}`, tlsParameters, profiles),
  }
}

/**
 * Returns true if the URL has a ? or # before an @, which indicates an unescaped password. The start of such a password
 * would be parsed as the host, and the rest as parameters.
 */
export const hasUnescapedPassword = (url: string): boolean => /[?#].*@/s.test(url.replace(/sslpassword=[^&]*/i, ''))

/**
 * Splits a URL without using `URL`, because client libraries accept URLs that `URL` rejects, and must receive the base
 * exactly as it was written. Like `URL`, this drops the trailing line break of a URL that was read from a file.
 */
function splitUrl(url: string): [place: string, query: string, fragment: string] {
  const [, base = '', query = '', fragment = ''] = /^([^?#]*)\??([^#]*)(.*)$/s.exec(url.trim()) ?? []
  return [base, query, fragment]
}

/** Replaces each secret in the URL with `mask`. The URL must be one that `parseServerUrl` accepts. */
export function redactUrl(url: string, mask = '***'): string {
  if (!/:\/\/|^\s*socket:/i.test(url) || url.startsWith('sqlite:')) return url
  const [base, query] = splitUrl(url)
  const parameters = query.split('&').map((raw) => {
    const [name = '', ...rest] = raw.split('=')
    const value = decoded(rest.join('='))
    return /password/i.test(decoded(name)) || /^\{.*(?:key|passphrase)/s.test(value) ? `${name}=${mask}` : raw
  })
  return `${base.replace(/(:\/\/[^:/]*:).*@/s, `$1${mask}@`)}${query === '' ? '' : `?${parameters.join('&')}`}`
}

function unknownParameterError(server: string, name: string, mayBeSecret: boolean, clientNames: readonly string[]): HeadraceError {
  const suggestion = nearestWord(name, [...tlsNames, ...clientNames])
  const named =
    mayBeSecret || !/^[\w.;-]{1,64}$/.test(name)
      ? 'an unknown parameter. Its name is not shown, because it may be part of a password. In a password, write ? as %3F and & as %26'
      : `the parameter '${name}', which neither Headrace nor its client recognises`
  return new HeadraceError(
    'option-unknown',
    `The url of ${server} has ${named}. ${suggestion === null ? 'Leave it out.' : `Did you mean '${suggestion}'?`}`,
  )
}
