/** Converts the URL of a PostgreSQL server to settings for `pg`. Every URL that reaches `pg` goes through this file. */
import type { ClientConfig } from 'pg'
import { tlsOptions } from '../tls.ts'
import { tlsOf } from '../tls-parameters.ts'
import { parseServerUrl } from '../url.ts'

/** The URL parameters that `pg` reads. */
const clientParameters =
  `host port user password db encoding options application_name fallback_application_name client_encoding binary replication
  statement_timeout lock_timeout idle_in_transaction_session_timeout query_timeout`.split(/\s+/)

export function isPostgresUrl(url: unknown): url is string {
  return typeof url === 'string' && URL.canParse(url) && /^postgres(ql)?:$/.test(new URL(url).protocol)
}

/**
 * Parses the URL, and throws 'option-invalid' or 'option-unknown' if it is not valid. Returns a function that builds
 * the `pg` settings. That function reads the certificate files, and can throw 'engine-refused'.
 */
export function postgresSettings(server: string, input: string): () => ClientConfig {
  const { url, parameters, tls: inUrl } = parseServerUrl(server, input, { parameters: clientParameters })
  const mode = process.env['PGSSLMODE']?.trim() ?? ''
  // Leave PGSSLMODE=allow to `pg`. It does not know that value and connects without TLS, which is what 'allow' means.
  const tls = inUrl ?? (mode === '' || mode === 'allow' ? undefined : tlsOf('The environment', [{ name: 'PGSSLMODE', value: mode }]))
  if (tls === undefined) return () => ({ connectionString: url })
  if (tls === false) return () => ({ connectionString: url, ssl: false })
  // Pass the host to TLS explicitly. When the host is an IP address, some versions of `pg` check the certificate against 'localhost'.
  const host = parameters.get('host') || (URL.canParse(url) ? new URL(url).hostname.replace(/^\[|\]$/g, '') : '') || process.env['PGHOST']
  return () => ({
    connectionString: url,
    ssl: tlsOptions(server, tls, host === undefined ? {} : { host }),
    enableChannelBinding: tls.channelBinding,
    ...(tls.direct ? { sslnegotiation: 'direct' as const } : {}),
  })
}
