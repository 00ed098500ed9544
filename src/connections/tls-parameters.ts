/**
 * Parses the TLS parameters of a URL. Accepts the parameter names of libpq, MySQL clients, JDBC, Prisma, redis-py and
 * RabbitMQ, as they appear in URLs from hosting providers.
 *
 * Invariants:
 * - Every parameter that requests TLS enforces it, including `prefer`.
 * - The certificate and its host name are verified unless a parameter turns that off.
 * - Unknown values and contradictory parameters are refused.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import type { Tls, TlsCheck, TlsFiles } from './tls.ts'

export interface Parameter {
  readonly name: string
  readonly value: string
}

/** The effect of one URL parameter on the TLS configuration. */
interface TlsSetting {
  readonly encrypted?: boolean
  readonly check?: TlsCheck
  /** True for a value with which libpq does not verify the certificate, such as `require`. */
  readonly lax?: boolean
  /** True if the `lax` modes keep their libpq meaning, and do not force a certificate check. */
  readonly libpq?: boolean
  readonly binding?: 'preferred' | 'required'
  readonly direct?: boolean
}

type SettingsByValue = Readonly<Record<string, TlsSetting>>

const on: TlsSetting = { encrypted: true }
const lax: TlsSetting = { encrypted: true, lax: true }
const off: TlsSetting = { encrypted: false }
const unchecked: TlsSetting = { encrypted: true, check: 'none' }
const authorityChecked: TlsSetting = { encrypted: true, check: 'authority' }
const nameChecked: TlsSetting = { encrypted: true, check: 'name' }
const flag = (yes: TlsSetting, no: TlsSetting): SettingsByValue => ({ true: yes, false: no, 1: yes, 0: no })

const usualModes = { 'require': lax, 'verify-full': nameChecked, 'verify-ca': authorityChecked, 'no-verify': unchecked, 'disable': off }

const modes: SettingsByValue = {
  ...usualModes,
  'required': on,
  'verify-identity': nameChecked,
  'skip-verify': unchecked,
  'trust': unchecked,
  'disabled': off,
  'prefer': lax,
  'preferred': on,
  'allow': on,
  ...flag(on, off),
}

const settingsByParameter: Readonly<Record<string, SettingsByValue>> = {
  sslmode: modes,
  ssl: modes,
  tls: modes,
  useSSL: flag(on, off),
  requireSSL: flag(on, {}),
  sslaccept: { strict: { check: 'name' }, accept_invalid_certs: { check: 'none' } },
  verifyServerCertificate: flag({ check: 'name' }, { check: 'none' }),
  trustServerCertificate: flag({ check: 'none' }, {}),
  ssl_cert_reqs: { required: { check: 'name' }, none: { check: 'none' }, CERT_REQUIRED: { check: 'name' }, CERT_NONE: { check: 'none' } },
  verify: { verify_peer: { check: 'name' }, verify_none: { check: 'none' } },
  uselibpqcompat: flag({ libpq: true }, {}),
  channel_binding: { require: { ...on, binding: 'required' }, prefer: { binding: 'preferred' }, disable: {} },
  sslnegotiation: { direct: { ...on, direct: true }, postgres: {} },
}

const files: Readonly<Record<string, keyof TlsFiles>> = {
  'sslrootcert': 'ca',
  'ssl-ca': 'ca',
  'ssl_ca_certs': 'ca',
  'cacertfile': 'ca',
  'sslcert': 'cert',
  'certfile': 'cert',
  'sslkey': 'key',
  'keyfile': 'key',
}

/** The fields of `ssl={…}` that every client library passes on to `tls.connect`, besides the two that set the check. */
const inlineNames = ['ca', 'cert', 'key', 'passphrase', 'ciphers', 'minVersion', 'maxVersion']

export const tlsNames: readonly string[] = [...Object.keys(settingsByParameter), ...Object.keys(files), 'sslpassword']

/** Normalizes a name so that `ssl-mode`, `ssl_mode` and `sslMode` are equal. */
export const normalizeName = (word: string): string => word.toLowerCase().replace(/[-_]/g, '')

export const isTlsParameter = (name: string): boolean => tlsNames.some((each) => normalizeName(each) === normalizeName(name))

const lookUp = <Value>(table: Readonly<Record<string, Value>>, word: string): Value | undefined =>
  Object.entries(table).find(([each]) => normalizeName(each) === normalizeName(word))?.[1]

/**
 * Returns the TLS configuration, false if the parameters disable TLS, or undefined if they do not specify it. Error
 * messages begin with `source`. Throws 'option-invalid'.
 */
export function tlsOf(source: string, parameters: readonly Parameter[], profiles: readonly string[] = []): Tls | false | undefined {
  const invalid = (why: string): HeadraceError => new HeadraceError('option-invalid', `${source} ${why}.`)
  const settings: (TlsSetting & { readonly by: string })[] = []
  const filePaths: { -readonly [Name in keyof TlsFiles]: string } = {}
  const inline: Record<string, unknown> = {}
  let profile: string | undefined
  for (const { name, value } of parameters) {
    const file = lookUp(files, name)
    const known = lookUp(settingsByParameter, name) ?? modes
    if (file === 'ca' && normalizeName(value) === 'system') settings.push({ by: name, check: 'name' })
    else if (file !== undefined) Object.assign(filePaths, value === '' ? {} : { [file]: value })
    else if (normalizeName(name) === 'sslpassword') inline['passphrase'] = value
    else if (known === modes && profiles.includes(value)) {
      profile = value
      settings.push({ by: name, ...on })
    } else if (known === modes && value.startsWith('{')) {
      const object = parseObject(value)
      const { rejectUnauthorized, verifyIdentity, ...others } = object ?? {}
      if (object === null || !Object.keys(others).every((each) => inlineNames.includes(each)))
        throw invalid(
          `has ${name}={…}, which must be JSON with no fields other than rejectUnauthorized, verifyIdentity, ${inlineNames.join(', ')}`,
        )
      Object.assign(inline, others)
      settings.push({ by: name, ...(rejectUnauthorized === false ? unchecked : verifyIdentity === false ? authorityChecked : on) })
    } else {
      const meaning = lookUp(known, value)
      const allowedValues = Object.keys(known === modes ? usualModes : known)
      if (meaning === undefined) throw invalid(`has an unknown value for ${name}: write one of ${allowedValues.join(', ')}`)
      settings.push({ by: name, ...meaning })
    }
  }

  const refuseConflict = (one: (each: TlsSetting) => boolean, other: (each: TlsSetting) => boolean, what: string): void => {
    const [first, second] = [settings.find(one), settings.find(other)]
    if (first !== undefined && second !== undefined)
      throw invalid(`requires ${what} with ${first.by}, but forbids it with ${second.by}: leave one of them out`)
  }
  refuseConflict(
    (each) => each.encrypted === true,
    (each) => each.encrypted === false,
    'TLS',
  )
  if (settings.some((each) => each.encrypted === false)) return false
  // `pg` logs in without channel binding if the server does not offer it. So if the URL requires channel binding, the certificate
  // must still be verified to prove the server's identity.
  refuseConflict(
    (each) => each.check === 'name' || each.check === 'authority' || each.binding === 'required',
    (each) => each.check === 'none',
    'a certificate check',
  )
  if (!settings.some((each) => each.encrypted === true || each.check !== undefined) && Object.keys(filePaths).length === 0) return undefined

  // In Prisma URLs, `sslcert` is the CA certificate. A client certificate is useless without its key, so treat a certificate
  // without a key as the CA.
  const { cert, ...others } = filePaths
  const isAuthority = cert !== undefined && filePaths.key === undefined && inline['key'] === undefined
  const paths = isAuthority ? { ca: cert, ...others } : filePaths
  const hasAuthority = (paths.ca ?? inline['ca'] ?? profile) !== undefined
  const [channelBinding, direct] = [settings.some((each) => each.binding !== undefined), settings.some((each) => each.direct === true)]
  return { check: checkOf(settings, hasAuthority), files: paths, inline, profile, channelBinding, direct }
}

function checkOf(settings: readonly TlsSetting[], hasAuthority: boolean): TlsCheck {
  const has = (check: TlsCheck): boolean => settings.some((each) => each.check === check)
  if (has('none')) return 'none'
  // Anyone can get a certificate from a public CA, so such a certificate proves nothing without a host name check. Skip that
  // check only if the URL specifies its own CA.
  if (has('authority')) return hasAuthority && !has('name') ? 'authority' : 'name'
  const isLax = settings.some((each) => each.libpq === true) && settings.some((each) => each.lax === true)
  if (has('name') || !isLax) return 'name'
  if (hasAuthority) return 'authority'
  return settings.some((each) => each.binding === 'required') ? 'name' : 'none'
}

function parseObject(json: string): Record<string, unknown> | null {
  try {
    return JSON.parse(json) as Record<string, unknown>
  } catch {
    // Discard the parse error, because its message would quote part of the text, which may contain a secret.
    return null
  }
}
