/**
 * Access control for the console. The rules are those of the admin routes (`access-control.ts`), except that the
 * console's own page may send requests from a browser.
 *
 *   admin token or key ──> ticket ──> session
 *
 * `headrace console` exchanges the secret for a ticket, and puts the ticket into the fragment of a link, which browsers
 * send to no server. The page exchanges the ticket, or a secret that the operator has typed, for a session. Tickets and
 * sessions are expiry times that are signed with the secret. So every process that has the secret accepts them, and a
 * new secret ends them.
 *
 * The session travels in a header, not in a cookie. A browser would send a cookie to every port of the host, and
 * together with requests that other pages make.
 */
import { createHmac } from 'node:crypto'
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type AdminSecrets, adminSecrets, bearerOf, isLocalRequest, isSameSecret } from './access-control.ts'

/** A process that restarts a node can set this environment variable to a random key, so that sessions outlive the restarts. */
export const sessionKeyVariable = 'HEADRACE_WATCHED_SESSION_KEY'
const credentialHeader = 'headrace-console'

type Pass = 'ticket' | 'session'
const lifetimesMs: Readonly<Record<Pass, number>> = { ticket: 10 * 60_000, session: 12 * 3_600_000 }

export class ConsoleAccess {
  readonly #secrets: AdminSecrets
  readonly #hasToken: boolean
  readonly #sessionKey = process.env[sessionKeyVariable] || undefined

  /** Throws 'option-invalid' if the token is too short. */
  constructor(fastify: FastifyInstance, token: string | undefined) {
    // A key that cannot be written causes no warning, because most servers never use their console. A refusal names the cause.
    this.#secrets = adminSecrets(fastify, token, () => {})
    this.#hasToken = token !== undefined
  }

  /** Throws 'admin-refused' unless the request may load the page, which contains no data. */
  checkPageAccess(request: FastifyRequest): void {
    if (this.#hasToken || isLocalRequest(request)) return
    throw refused(
      'This node has no admin token, so its console opens only on its own machine: at localhost or a loopback address, and not through a proxy. Use an SSH tunnel, or start the node with an admin token.',
    )
  }

  /** Throws 'admin-refused' unless the request has a session or the secret. */
  checkSession(request: FastifyRequest): void {
    this.#check(request, 'session')
  }

  /** Exchanges the secret for a ticket. Throws 'admin-refused'. */
  ticketFor(request: FastifyRequest): string {
    return this.#issue('ticket', this.#check(request, null))
  }

  /** Exchanges a ticket or the secret for a session. Throws 'admin-refused'. */
  sessionFor(request: FastifyRequest): string {
    return this.#issue('session', this.#check(request, 'ticket'))
  }

  /** Returns the secret that the request has proved, either by sending it or by sending a pass of the given kind. */
  #check(request: FastifyRequest, pass: Pass | null): string {
    this.checkPageAccess(request)
    if (this.#isFromForeignPage(request)) throw refused("Only the console's own page may send this request.")
    const sent = String(request.headers[credentialHeader] ?? bearerOf(request))
    const expiresAt = Number(sent.split('.', 1)[0])
    const isPass = (secret: string): boolean =>
      pass !== null && expiresAt > Date.now() && isSameSecret(sent, this.#passOf(pass, secret, expiresAt))
    const proved = this.#secrets.current().find((secret) => isSameSecret(sent, secret) || isPass(secret))
    if (proved === undefined) throw refused(this.#secrets.refusal())
    return proved
  }

  #isFromForeignPage({ headers, host }: FastifyRequest): boolean {
    const { origin, 'sec-fetch-site': site } = headers
    if (site !== undefined) return site !== 'same-origin'
    // With a token, a proxy may have rewritten the host. A foreign page has no credential to put into the header anyway.
    return !this.#hasToken && origin !== undefined && origin.replace(/^https?:\/\//, '') !== host
  }

  #issue(pass: Pass, secret: string): string {
    return this.#passOf(pass, secret, Date.now() + lifetimesMs[pass])
  }

  #passOf(pass: Pass, secret: string, expiresAt: number): string {
    const key = pass === 'session' && !this.#hasToken ? (this.#sessionKey ?? secret) : secret
    return `${expiresAt}.${createHmac('sha256', key).update(`console ${pass} ${expiresAt}`).digest('base64url')}`
  }
}

const refused = (message: string): HeadraceError => new HeadraceError('admin-refused', message)
