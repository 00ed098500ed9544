/**
 * The parameters in the url of a server, read the same way for every server.
 * Client libraries pass over what they do not know, so a word for TLS that is
 * another library's, or is mistyped, would leave a connection in plain text.
 *
 * What must hold: each parameter is about TLS, or is the client's, or is known to
 * be harmless; any other is refused. No message shows a value: it may be a password.
 */
import { unescape as decoded } from 'node:querystring'
import { HeadraceError } from '../std/errors/errors.ts'
import { nearestWord } from '../std/text/nearest-word.ts'
import type { Tls } from './tls.ts'
import { normalizeName, isTlsParameter, type Parameter, tlsNames, tlsOf } from './tls-parameters.ts'

/** What differs between the urls of servers. */
export interface UrlDialect {
  /** Parameters that its client reads, as the client spells them. */
  readonly parameters: readonly string[]
  /** Names of authorities that its client brings along, for `ssl=NAME`. */
  readonly profiles?: readonly string[]
}

export interface ServerUrl {
  /** With the parameters of the client alone. */
  readonly url: string
  /** Those parameters. */
  readonly parameters: ReadonlyMap<string, string>
  /** False where the url forbids TLS; undefined where it says nothing. */
  readonly tls: Tls | false | undefined
}

/** Parameters for other clients (Prisma, libpq, JDBC, Go, Rails, Doctrine) and marks of hosters: one url often serves several programs. */
const ignoredParameters = new Set(
  `schema connection_limit pool_timeout connect_timeout socket_timeout socket pgbouncer statement_cache_size max_connection_lifetime
  max_idle_connection_lifetime supa workaround pooler endpoint dbname database target_session_attrs keepalives keepalives_idle keepalives_interval
  keepalives_count tcp_user_timeout sslsni sslcompression gssencmode application_name search_path currentSchema prepareThreshold timezone
  charset collation encoding serverVersion serverTimezone useUnicode characterEncoding autoReconnect allowPublicKeyRetrieval parseTime loc
  timeout pool pool_size pool_max_conns pool_min_conns reconnect prepared_statements connection_timeout`
    .split(/\s+/)
    .map(normalizeName),
)

/** Whether the value of a parameter may be a secret. `ssl={…}` can hold a key. */
const isSecret = ({ name, value }: Parameter): boolean => /password/i.test(name) || value.startsWith('{')

/** `server` names the server in messages: "MySQL 'wallet'". Throws 'option-invalid' and 'option-unknown'. */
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
  // A ? or & that was left in a password makes a parameter of the rest of it.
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

/** A ? or # before an @: the rest of a password would be taken for parameters, and its start for a host. */
export const hasUnescapedPassword = (url: string): boolean => /[?#].*@/s.test(url.replace(/sslpassword=[^&]*/i, ''))

/** By hand: clients take urls that `URL` does not, and get the rest as it was written. Like `URL`, it drops the line ends that files add. */
function splitUrl(url: string): [place: string, query: string, fragment: string] {
  const [, base = '', query = '', fragment = ''] = /^([^?#]*)\??([^#]*)(.*)$/s.exec(url.trim()) ?? []
  return [base, query, fragment]
}

/** A url that `parseServerUrl` takes, with `mask` in the place of each secret. */
export function redactUrl(url: string, mask = '***'): string {
  if (!url.includes('://') || url.startsWith('sqlite:')) return url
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
