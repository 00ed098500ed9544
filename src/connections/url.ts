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
import { nearest } from '../std/text/nearest-word.ts'
import type { Tls } from './tls.ts'
import { folded, isAboutTls, type Parameter, tlsNames, tlsOf } from './tls-parameters.ts'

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
const harmless = new Set(
  `schema connection_limit pool_timeout connect_timeout socket_timeout socket pgbouncer statement_cache_size max_connection_lifetime
  max_idle_connection_lifetime supa workaround pooler endpoint dbname database target_session_attrs keepalives keepalives_idle keepalives_interval
  keepalives_count tcp_user_timeout sslsni sslcompression gssencmode application_name search_path currentSchema prepareThreshold timezone
  charset collation encoding serverVersion serverTimezone useUnicode characterEncoding autoReconnect allowPublicKeyRetrieval parseTime loc
  timeout pool pool_size pool_max_conns pool_min_conns reconnect prepared_statements connection_timeout`
    .split(/\s+/)
    .map(folded),
)

/** Whether the value of a parameter may be a secret. `ssl={…}` can hold a key. */
const isSecret = ({ name, value }: Parameter): boolean => /password/i.test(name) || value.startsWith('{')

/** `of` names the server in messages: "MySQL 'wallet'". Throws 'option-invalid' and 'option-unknown'. */
export function readUrl(of: string, url: string, { parameters: ofClient, profiles = [] }: UrlDialect): ServerUrl {
  const [place, query, fragment] = partsOf(url)
  const invalid = (why: string): HeadraceError => new HeadraceError('option-invalid', `The url of ${of} ${why}.`)
  const path = place.replace(/^[^/]*\/\/(?:.*@)?/, '')
  const misplaced = [...`${path} ${fragment}`.matchAll(/[#?&;,/]([\w-]+)=/g), ...query.matchAll(/[?;,]([\w-]+)=/g)]
  if (misplaced.some(([, name = '']) => isAboutTls(name) || /^(ssl|tls)/i.test(name)))
    throw invalid('has a TLS parameter in a position where it is not read: put & between parameters, and ? before the first')
  const kept: string[] = []
  const parameters = new Map<string, string>()
  const aboutTls: Parameter[] = /^\s*(rediss|amqps):/i.test(place) ? [{ name: 'its scheme', value: 'true' }] : []
  // A ? or & that was left in a password makes a parameter of the rest of it.
  let mayBeSecret = (query + fragment).includes('@')
  for (const written of query.split('&').filter((each) => each !== '')) {
    const [name = '', ...rest] = written.split('=').map((part) => decoded(part.replaceAll('+', ' ')))
    const parameter = { name, value: rest.join('=') }
    if (folded(name) === 'gssencmode' && /^require$/i.test(parameter.value))
      throw invalid('requires GSSAPI encryption, which its client does not support: write sslmode=require instead of gssencmode')
    if (isAboutTls(name)) aboutTls.push(parameter)
    else if (ofClient.includes(name)) {
      kept.push(written)
      parameters.set(name, parameter.value)
    } else if (!harmless.has(folded(name))) throw unknown(of, name, mayBeSecret, ofClient)
    mayBeSecret ||= isSecret(parameter)
  }
  return { url: kept.length === 0 ? place : `${place}?${kept.join('&')}`, parameters, tls: tlsOf(`The url of ${of}`, aboutTls, profiles) }
}

/** A ? or # before an @: the rest of a password would be taken for parameters, and its start for a host. */
export const hasCutPassword = (url: string): boolean => /[?#].*@/s.test(url.replace(/sslpassword=[^&]*/i, ''))

/** By hand: clients take urls that `URL` does not, and get the rest as it was written. Like `URL`, it drops the line ends that files add. */
function partsOf(url: string): [place: string, query: string, fragment: string] {
  const [, place = '', query = '', fragment = ''] = /^([^?#]*)\??([^#]*)(.*)$/s.exec(url.trim()) ?? []
  return [place, query, fragment]
}

/** A url that `readUrl` takes, with `mark` in the place of each secret. */
export function shownUrl(url: string, mark = '***'): string {
  if (!url.includes('://') || url.startsWith('sqlite:')) return url
  const [place, query] = partsOf(url)
  const parameters = query.split('&').map((written) => {
    const [name = '', ...rest] = written.split('=')
    const value = decoded(rest.join('='))
    return /password/i.test(decoded(name)) || /^\{.*(?:key|passphrase)/s.test(value) ? `${name}=${mark}` : written
  })
  return `${place.replace(/(:\/\/[^:/]*:).*@/s, `$1${mark}@`)}${query === '' ? '' : `?${parameters.join('&')}`}`
}

function unknown(of: string, name: string, mayBeSecret: boolean, ofClient: readonly string[]): HeadraceError {
  const proposal = nearest(name, [...tlsNames, ...ofClient])
  const named =
    mayBeSecret || !/^[\w.;-]{1,64}$/.test(name)
      ? 'an unknown parameter. Its name is not shown, because it may be part of a password. In a password, write ? as %3F and & as %26'
      : `the parameter '${name}', which neither Headrace nor its client recognises`
  return new HeadraceError(
    'option-unknown',
    `The url of ${of} has ${named}. ${proposal === null ? 'Leave it out.' : `Did you mean '${proposal}'?`}`,
  )
}
