/** Converts the URL of a PostgreSQL server to settings for `pg`. Every URL that reaches `pg` goes through this file. */
import { unescape as decoded } from 'node:querystring'
import type { ClientConfig } from 'pg'
import { HeadraceError } from '../../std/errors/errors.ts'
import { tlsOptions } from '../tls.ts'
import { tlsOf } from '../tls-parameters.ts'
import { parseServerUrl } from '../url.ts'
import { escapeMistake, urlMistake } from '../../std/net/url-mistakes.ts'

/** The URL parameters that `pg` reads. */
const clientParameters =
  `host port user password db encoding options application_name fallback_application_name client_encoding binary replication
  statement_timeout lock_timeout idle_in_transaction_session_timeout query_timeout`.split(/\s+/)

/** `pg` ignores the scheme. These are the schemes that frameworks write for PostgreSQL. */
const scheme = /^(?:postgres(?:ql)?(?:\+\w+)?|postgis|pg):/i
/** `pg` escapes a URL itself if the URL has a space, or a % without two hexadecimal digits. */
const escapedByClient = / |%[^a-f0-9]|%[a-f0-9][^a-f0-9]/i

/** Rewrites the forms that only `pg` can parse: `/directory database`, `socket:/directory?db=database`, and an account without a host. */
function toStandardForm(text: string): string {
  const [, directory, name = ''] = /^(\/\S*)(?: (\S+))?$/.exec(text) ?? []
  if (directory !== undefined) return `postgres:///${encodeURI(name)}?host=${encodeURIComponent(directory)}`
  const [, protocol, user = '', password = '', path = '', query = ''] =
    /^([\w+]+):(?:\/\/(?:([^:/?#]*)(?::([^/?#]*))?@)?(?:(?<=^socket:.*)[^/?#]+)?)?(\/[^?#]*)\??([^#]*)$/i.exec(text) ?? []
  const isSocket = protocol?.toLowerCase() === 'socket'
  if (!isSocket && (user + password === '' || /@.*[/:]/.test(path))) return text
  const given = new URLSearchParams(query)
  const moved = Object.entries({ host: isSocket ? path : '', user, password })
    .filter(([parameter, value]) => value !== '' && !given.get(parameter))
    .map(([parameter, value]) => `${parameter}=${encodeURIComponent(decoded(value))}`)
  const place = isSocket ? `postgres:///${encodeURI(given.get('db') ?? '')}` : `${protocol}://${path}`
  return `${place}?${[query.replaceAll(' ', '%20'), ...moved].filter((each) => each !== '').join('&')}`
}

/** Returns a connection string of `pg` in a form that `URL` can parse. Throws 'option-invalid'. */
export function standardPostgresUrl(server: string, input: unknown, { anyScheme = false } = {}): string {
  const url = typeof input === 'string' ? toStandardForm(input.trim()) : (input as string)
  const mistake =
    urlMistake(url) ??
    (anyScheme || scheme.test(url) ? null : 'has a scheme that does not stand for PostgreSQL') ??
    (escapedByClient.test(url) ? null : escapeMistake(url))
  if (mistake === null) return url
  throw new HeadraceError('option-invalid', `The url of ${server} ${mistake}: use postgres://user:password@host:port/database.`)
}

/**
 * Parses the URL, and throws 'option-invalid' or 'option-unknown' if it is not valid. Returns a function that builds
 * the `pg` settings. That function reads the certificate files, and can throw 'engine-refused'.
 */
export function postgresSettings(server: string, input: string, leniency?: { readonly anyScheme: boolean }): () => ClientConfig {
  const {
    url,
    parameters,
    tls: inUrl,
  } = parseServerUrl(server, standardPostgresUrl(server, input, leniency), { parameters: clientParameters })
  const mode = process.env['PGSSLMODE']?.trim() ?? ''
  // Leave PGSSLMODE=allow to `pg`. It does not know that value and connects without TLS, which is what 'allow' means.
  const tls = inUrl ?? (mode === '' || mode === 'allow' ? undefined : tlsOf('The environment', [{ name: 'PGSSLMODE', value: mode }]))
  if (tls === undefined) return () => ({ connectionString: url })
  if (tls === false) return () => ({ connectionString: url, ssl: false })
  // Without an explicit host, some versions of `pg` check the certificate of an IP address against 'localhost'.
  const host = parameters.get('host') || new URL(url).hostname.replace(/^\[|\]$/g, '') || process.env['PGHOST']
  return () => ({
    connectionString: url,
    ssl: tlsOptions(server, tls, host === undefined ? {} : { host }),
    enableChannelBinding: tls.channelBinding,
    ...(tls.direct ? { sslnegotiation: 'direct' as const } : {}),
  })
}
