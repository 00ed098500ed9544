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
import { HeadraceError } from '../std/errors/errors.ts'
import { isLoopback } from '../std/net/loopback.ts'
import { escapeForDisplay } from '../std/text/escape.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { keyFileDisplayPath, type Listener, loopbacksOf, removeAdminKey, readTrustedAdminKey, writeAdminKey } from './admin-key.ts'

export interface GuardOptions {
  /** The bearer token that callers must send. Default: none, in which case only the operating system user who runs the node has access. */
  readonly token?: string | undefined
}

/** The minimum length of an admin token. A shorter token could be guessed. */
const tokenLengthMin = 16
/** Headers which show that a request came through a proxy or from a browser. */
const proxyOrBrowserHeaders = ['forwarded', 'x-forwarded-for', 'x-real-ip', 'via', 'origin', 'sec-fetch-site']

const keyWriteFailure = 'Nobody can use /admin, since the node could not write its key'
const keyWriteRemedy = 'Start the node with an admin token, or with XDG_STATE_HOME set to a directory that its user owns.'
const noKeyMessage = `${keyWriteFailure}. ${keyWriteRemedy}`

/**
 * Protects all routes of the Fastify instance. An unauthorized request is refused with 'admin-refused' before its body
 * is read. Throws 'option-invalid' if the token is too short.
 */
export function guardAdminRoutes(fastify: FastifyInstance, { token }: GuardOptions): void {
  if (token !== undefined && (typeof token !== 'string' || token.length < tokenLengthMin))
    throw new HeadraceError('option-invalid', `The admin token must have at least ${tokenLengthMin} characters.`)
  const refusalOf = token === undefined ? createKeyCheck(fastify) : createTokenCheck(token)
  fastify.addHook('onRequest', async (request) => {
    const refusal = refusalOf(request)
    if (refusal !== null) throw new HeadraceError('admin-refused', refusal)
  })
}

/** Returns the error message for a request that is refused, or null if the request is allowed. */
type AccessCheck = (request: FastifyRequest) => string | null

function createTokenCheck(token: string): AccessCheck {
  return (request) => (hasBearerSecret(request, token) ? null : "Send the admin token of the node, as 'Authorization: Bearer TOKEN'.")
}

/**
 * Creates the access check that uses the admin key file. The file exists while the server listens. A node that cannot
 * write the file still serves commands and queries.
 */
function createKeyCheck(fastify: FastifyInstance): AccessCheck {
  const writtenKeys = new Map<Listener, string>()
  let isClosed = false
  fastify.addHook('onListen', (done) => {
    const listeners = fastify.addresses().flatMap((each) => (typeof each === 'string' ? [] : loopbacksOf(each)))
    try {
      for (const listener of listeners) writtenKeys.set(listener, writeAdminKey(listener))
    } catch (error) {
      // Emit a process warning, because the server may have no logger.
      process.emitWarning(escapeForDisplay(`${keyWriteFailure} (${errorMessage(error)}). ${keyWriteRemedy}`), {
        code: 'HEADRACE_ADMIN_KEY',
      })
    }
    done()
  })
  // Remove the file with the admin access key while this server still holds the port. After that, the file may belong to the next
  // node that listens on the port.
  fastify.addHook('preClose', (done) => {
    // A worker of Node's `cluster` module leaves the admin key file in place, because other workers may still be listening on this port.
    if (!cluster.isWorker) for (const [listener, key] of writtenKeys) removeAdminKey(listener, key)
    isClosed = true
    done()
  })
  return (request) => {
    if (!isLocalRequest(request))
      return 'This node has no admin token, so it accepts admin requests only from its own machine: at localhost or a loopback address, and not through a proxy or a browser. Send the request from that machine, or start the node with an admin token and send the token.'
    // Accept an admin key (the secret for admin requests) only if this HTTP server has written its key file. A client may have
    // sent an older key to another process that listened on the same port in the meantime.
    const currentKeys = [...writtenKeys.keys()].map((listener) => ({ listener, key: readTrustedAdminKey(listener) }))
    if (currentKeys.some(({ key }) => hasBearerSecret(request, key))) return null
    const [first] = currentKeys
    if (first === undefined) return noKeyMessage
    try {
      // Write a new admin key if the key file is missing. A cleanup job may have deleted the file.
      for (const { listener, key } of currentKeys) if (key === null && !isClosed) writtenKeys.set(listener, writeAdminKey(listener))
    } catch {
      return noKeyMessage
    }
    return `Send 'Authorization: Bearer KEY'. The user who runs the node has the key in ${keyFileDisplayPath(first.listener)}.`
  }
}

function hasBearerSecret({ headers }: FastifyRequest, secret: string | null): boolean {
  const sent = /^bearer +(.*)$/i.exec(headers.authorization ?? '')?.[1] ?? ''
  return secret !== null && timingSafeEqual(digest(sent), digest(secret))
}

function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest()
}

function isLocalRequest({ headers, socket }: FastifyRequest): boolean {
  // Check the Host header too, because anyone can point their own domain name to a loopback address (DNS rebinding).
  const host = /^(?:\[(.+)\]|([^:]+))(?::\d*)?$/.exec(headers.host ?? '')
  const name = (host?.[1] ?? host?.[2] ?? '').toLowerCase()
  return (
    isLoopback(socket.remoteAddress ?? '') &&
    (name === 'localhost' || isLoopback(name)) &&
    proxyOrBrowserHeaders.every((field) => headers[field] === undefined)
  )
}
