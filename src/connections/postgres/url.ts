/** The url of a PostgreSQL server, as settings of `pg`. No url reaches `pg` any other way. */
import type { ClientConfig } from 'pg'
import { tlsOptions } from '../tls.ts'
import { tlsOf } from '../tls-parameters.ts'
import { parseServerUrl } from '../url.ts'

/** What `pg` reads in a url. */
const clientParameters =
  `host port user password db encoding options application_name fallback_application_name client_encoding binary replication
  statement_timeout lock_timeout idle_in_transaction_session_timeout query_timeout`.split(/\s+/)

export function isPostgresUrl(url: unknown): url is string {
  return typeof url === 'string' && URL.canParse(url) && /^postgres(ql)?:$/.test(new URL(url).protocol)
}

/**
 * Reads the url, and throws 'option-invalid' and 'option-unknown'. The answer is
 * called for the settings: it reads the certificates, and throws 'engine-refused'.
 */
export function postgresSettings(server: string, input: string): () => ClientConfig {
  const { url, parameters, tls: inUrl } = parseServerUrl(server, input, { parameters: clientParameters })
  const mode = process.env['PGSSLMODE']?.trim() ?? ''
  // `pg` takes a value that it does not know for plain text, which is what 'allow' means.
  const tls = inUrl ?? (mode === '' || mode === 'allow' ? undefined : tlsOf('The environment', [{ name: 'PGSSLMODE', value: mode }]))
  if (tls === undefined) return () => ({ connectionString: url })
  if (tls === false) return () => ({ connectionString: url, ssl: false })
  // Some versions of `pg` compare the certificate of an IP address with 'localhost'.
  const host = parameters.get('host') || (URL.canParse(url) ? new URL(url).hostname.replace(/^\[|\]$/g, '') : '') || process.env['PGHOST']
  return () => ({
    connectionString: url,
    ssl: tlsOptions(server, tls, host === undefined ? {} : { host }),
    enableChannelBinding: tls.channelBinding,
    ...(tls.direct ? { sslnegotiation: 'direct' as const } : {}),
  })
}
