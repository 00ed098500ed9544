/**
 * Access control for the admin routes. If an admin token is configured, only requests with that token are allowed.
 * Without a token, a request must carry the node's admin key (see `admin-key.ts`) and come directly from the node's
 * machine.
 *
 * A loopback address alone proves nothing. A local proxy, other users of the machine, and any web page in a local
 * browser also connect from a loopback address.
 */
import cluster from 'node:cluster'
import { createHash, timingSafeEqual } from 'node:crypto'
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isLoopback } from '../../std/net/loopback.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import {
  keyFileDisplayPath,
  type Listener,
  loopbacksOf,
  removeAdminKey,
  readTrustedAdminKey,
  writeAdminKey,
} from '../../connections/admin/admin-key.ts'

export interface GuardOptions {
  /** The bearer token that callers must send. By default, only the operating system user who runs the node has access. */
  readonly token?: string | undefined
}

/** The secrets that give access to a server: its admin token, or else its admin keys. */
export interface AdminSecrets {
  current(): readonly string[]
  refusal(): string
}

/** A shorter token could be guessed. */
const tokenLengthMin = 16
const proxyHeaders = ['forwarded', 'x-forwarded-for', 'x-real-ip', 'via']
const browserHeaders = ['origin', 'sec-fetch-site']

const keyWriteFailure = 'Nobody can use /admin, since the node could not write its key'
const keyWriteRemedy = 'Start the node with an admin token, or with XDG_STATE_HOME set to a directory that its user owns.'
const noKeyMessage = `${keyWriteFailure}. ${keyWriteRemedy}`

/**
 * Protects all routes of the Fastify instance. An unauthorized request is refused with 'admin-refused' before its body
 * is read. Throws 'option-invalid' if the token is too short.
 */
export function guardAdminRoutes(fastify: FastifyInstance, { token }: GuardOptions): void {
  const secrets = adminSecrets(fastify, token, (error) =>
    // Emit a process warning, because the server may have no logger.
    process.emitWarning(escapeForDisplay(`${keyWriteFailure} (${errorMessage(error)}). ${keyWriteRemedy}`), { code: 'HEADRACE_ADMIN_KEY' }),
  )
  fastify.addHook('onRequest', async (request) => {
    if (token === undefined && (!isLocalRequest(request) || browserHeaders.some((field) => request.headers[field] !== undefined)))
      throw new HeadraceError(
        'admin-refused',
        'This node has no admin token, so it accepts admin requests only from its own machine: at localhost or a loopback address, and not through a proxy or a browser. Send the request from that machine, or start the node with an admin token and send the token.',
      )
    if (!secrets.current().some((secret) => isSameSecret(bearerOf(request), secret)))
      throw new HeadraceError('admin-refused', secrets.refusal())
  })
}

/** Throws 'option-invalid' if the token is too short. `onKeyFailure` is called if the key file cannot be written at startup. */
export function adminSecrets(fastify: FastifyInstance, token: string | undefined, onKeyFailure: (error: unknown) => void): AdminSecrets {
  if (token === undefined) return keepAdminKeys(fastify, onKeyFailure)
  if (typeof token !== 'string' || token.length < tokenLengthMin)
    throw new HeadraceError('option-invalid', `The admin token must have at least ${tokenLengthMin} characters.`)
  return { current: () => [token], refusal: () => "Send the admin token of the node, as 'Authorization: Bearer TOKEN'." }
}

/** Keeps the admin key file while the server listens. A node that cannot write the file still serves commands and queries. */
function keepAdminKeys(fastify: FastifyInstance, onFailure: (error: unknown) => void): AdminSecrets {
  const writtenKeys = new Map<Listener, string>()
  let isClosed = false
  fastify.addHook('onListen', (done) => {
    const listeners = fastify.addresses().flatMap((each) => (typeof each === 'string' ? [] : loopbacksOf(each)))
    try {
      for (const listener of listeners) writtenKeys.set(listener, writeAdminKey(listener))
    } catch (error) {
      onFailure(error)
    }
    done()
  })
  // Remove the key file while this server still holds the port. Afterwards, the file may belong to the port's next node.
  fastify.addHook('preClose', (done) => {
    // A worker of Node's `cluster` module leaves the file, because other workers may still be listening on this port.
    if (!cluster.isWorker) for (const [listener, key] of writtenKeys) removeAdminKey(listener, key)
    isClosed = true
    done()
  })
  return {
    // Accept a key only if this server has written its key file. A client may have sent an older key to another process that
    // listened on the same port in the meantime.
    current: () => [...writtenKeys.keys()].flatMap((listener) => readTrustedAdminKey(listener) ?? []),
    refusal() {
      const [first] = writtenKeys.keys()
      if (first === undefined) return noKeyMessage
      try {
        // A cleanup job may have deleted the key file.
        for (const listener of writtenKeys.keys())
          if (readTrustedAdminKey(listener) === null && !isClosed) writtenKeys.set(listener, writeAdminKey(listener))
      } catch {
        return noKeyMessage
      }
      return `Send 'Authorization: Bearer KEY'. The user who runs the node has the key in ${keyFileDisplayPath(first)}.`
    },
  }
}

export const bearerOf = ({ headers }: FastifyRequest): string => /^bearer +(.*)$/i.exec(headers.authorization ?? '')?.[1] ?? ''

/** Compares two secrets in constant time. */
export const isSameSecret = (sent: string, secret: string): boolean => timingSafeEqual(digest(sent), digest(secret))

function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest()
}

/** Returns true if a request comes from this machine, under a loopback name, and not through a proxy. */
export function isLocalRequest({ headers, socket }: FastifyRequest): boolean {
  // Check the Host header too, because anyone can point their own domain name to a loopback address (DNS rebinding).
  const host = /^(?:\[(.+)\]|([^:]+))(?::\d*)?$/.exec(String(headers.host ?? headers[':authority'] ?? ''))
  const name = (host?.[1] ?? host?.[2] ?? '').toLowerCase()
  return (
    isLoopback(socket.remoteAddress ?? '') &&
    (name === 'localhost' || isLoopback(name)) &&
    proxyHeaders.every((field) => headers[field] === undefined)
  )
}
