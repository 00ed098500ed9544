/**
 * What the parameters of a url say about TLS, in the words of libpq, of the
 * clients of MySQL, of JDBC, Prisma, redis-py and RabbitMQ, as hosters print them.
 *
 * What must hold: whatever asks for TLS gets it, also `prefer`; the certificate and
 * its name are checked unless a parameter says otherwise; a value that is not known,
 * and two parameters that contradict each other, are refused.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import type { Tls, TlsCheck, TlsFiles } from './tls.ts'

export interface Parameter {
  readonly name: string
  readonly value: string
}

/** What one parameter says. */
interface Said {
  readonly encrypted?: boolean
  readonly check?: TlsCheck
  /** It is a word that checks no certificate in libpq. */
  readonly lax?: boolean
  /** Such words mean what they mean in libpq. */
  readonly libpq?: boolean
  readonly binding?: 'preferred' | 'required'
  readonly direct?: boolean
}

type Words = Readonly<Record<string, Said>>

const on: Said = { encrypted: true }
const lax: Said = { encrypted: true, lax: true }
const off: Said = { encrypted: false }
const unchecked: Said = { encrypted: true, check: 'none' }
const signed: Said = { encrypted: true, check: 'authority' }
const checked: Said = { encrypted: true, check: 'name' }
const flag = (yes: Said, no: Said): Words => ({ true: yes, false: no, 1: yes, 0: no })

const usualModes = { 'require': lax, 'verify-full': checked, 'verify-ca': signed, 'no-verify': unchecked, 'disable': off }

const modes: Words = {
  ...usualModes,
  'required': on,
  'verify-identity': checked,
  'skip-verify': unchecked,
  'trust': unchecked,
  'disabled': off,
  'prefer': lax,
  'preferred': on,
  'allow': on,
  ...flag(on, off),
}

const words: Readonly<Record<string, Words>> = {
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

/** What `ssl={…}` may have beside its two checks: the options of `tls.connect` that every client hands on. */
const inlineNames = ['ca', 'cert', 'key', 'passphrase', 'ciphers', 'minVersion', 'maxVersion']

export const tlsNames: readonly string[] = [...Object.keys(words), ...Object.keys(files), 'sslpassword']

/** `ssl-mode`, `ssl_mode` and `sslMode` are one word. */
export const folded = (word: string): string => word.toLowerCase().replace(/[-_]/g, '')

export const isAboutTls = (name: string): boolean => tlsNames.some((each) => folded(each) === folded(name))

const lookUp = <Value>(table: Readonly<Record<string, Value>>, word: string): Value | undefined =>
  Object.entries(table).find(([each]) => folded(each) === folded(word))?.[1]

/** False where they forbid TLS; undefined where they say nothing. `source` begins messages. Throws 'option-invalid'. */
export function tlsOf(source: string, parameters: readonly Parameter[], profiles: readonly string[] = []): Tls | false | undefined {
  const invalid = (why: string): HeadraceError => new HeadraceError('option-invalid', `${source} ${why}.`)
  const said: (Said & { readonly by: string })[] = []
  const named: { -readonly [Name in keyof TlsFiles]: string } = {}
  const inline: Record<string, unknown> = {}
  let profile: string | undefined
  for (const { name, value } of parameters) {
    const file = lookUp(files, name)
    const known = lookUp(words, name) ?? modes
    if (file === 'ca' && folded(value) === 'system') said.push({ by: name, check: 'name' })
    else if (file !== undefined) Object.assign(named, value === '' ? {} : { [file]: value })
    else if (folded(name) === 'sslpassword') inline['passphrase'] = value
    else if (known === modes && profiles.includes(value)) {
      profile = value
      said.push({ by: name, ...on })
    } else if (known === modes && value.startsWith('{')) {
      const object = objectIn(value)
      const { rejectUnauthorized, verifyIdentity, ...others } = object ?? {}
      if (object === null || !Object.keys(others).every((each) => inlineNames.includes(each)))
        throw invalid(
          `has ${name}={…}, which must be JSON with no fields other than rejectUnauthorized, verifyIdentity, ${inlineNames.join(', ')}`,
        )
      Object.assign(inline, others)
      said.push({ by: name, ...(rejectUnauthorized === false ? unchecked : verifyIdentity === false ? signed : on) })
    } else {
      const meaning = lookUp(known, value)
      const shown = Object.keys(known === modes ? usualModes : known)
      if (meaning === undefined) throw invalid(`has an unknown value for ${name}: write one of ${shown.join(', ')}`)
      said.push({ by: name, ...meaning })
    }
  }

  const refuseBoth = (one: (each: Said) => boolean, other: (each: Said) => boolean, what: string): void => {
    const [first, second] = [said.find(one), said.find(other)]
    if (first !== undefined && second !== undefined)
      throw invalid(`requires ${what} with ${first.by}, but forbids it with ${second.by}: leave one of them out`)
  }
  refuseBoth(
    (each) => each.encrypted === true,
    (each) => each.encrypted === false,
    'TLS',
  )
  if (said.some((each) => each.encrypted === false)) return false
  // `pg` logs in without channel binding when the server offers none, so the certificate must prove who the server is.
  refuseBoth(
    (each) => each.check === 'name' || each.check === 'authority' || each.binding === 'required',
    (each) => each.check === 'none',
    'a certificate check',
  )
  if (!said.some((each) => each.encrypted === true || each.check !== undefined) && Object.keys(named).length === 0) return undefined

  // To Prisma `sslcert` is the authority. A certificate of the client is of no use without its key.
  const { cert, ...others } = named
  const isAuthority = cert !== undefined && named.key === undefined && inline['key'] === undefined
  const paths = isAuthority ? { ca: cert, ...others } : named
  const hasAuthority = (paths.ca ?? inline['ca'] ?? profile) !== undefined
  const [channelBinding, direct] = [said.some((each) => each.binding !== undefined), said.some((each) => each.direct === true)]
  return { check: checkOf(said, hasAuthority), files: paths, inline, profile, channelBinding, direct }
}

function checkOf(said: readonly Said[], hasAuthority: boolean): TlsCheck {
  const has = (check: TlsCheck): boolean => said.some((each) => each.check === check)
  if (has('none')) return 'none'
  // Anybody gets a certificate from a public authority: without its name, it proves nothing.
  if (has('authority')) return hasAuthority && !has('name') ? 'authority' : 'name'
  const isLax = said.some((each) => each.libpq === true) && said.some((each) => each.lax === true)
  if (has('name') || !isLax) return 'name'
  if (hasAuthority) return 'authority'
  return said.some((each) => each.binding === 'required') ? 'name' : 'none'
}

function objectIn(json: string): Record<string, unknown> | null {
  try {
    return JSON.parse(json) as Record<string, unknown>
  } catch {
    // The error would show a part of the text.
    return null
  }
}
