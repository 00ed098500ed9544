/**
 * Authenticates the caller and checks the command name before the body of a command is read. An untrusted client
 * therefore cannot occupy memory, because Node.js discards the body of a refused request.
 *
 * The enclosing server may have code that runs after this early check, such as a later hook or a wrapper around the
 * handler. That code may be the code that identifies the caller, or it may correct request data that cannot be trusted
 * before then. On such a server, authentication is deferred until that code has run and the body has been read.
 */
import type { IncomingMessage } from 'node:http'
import { Readable } from 'node:stream'
import type { FastifyInstance, FastifyReply, FastifyRequest, RouteHandlerMethod } from 'fastify'
import { isName } from '../../app/command.ts'
import type { Sender } from '../../app/identify-caller.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from '../routes/named-request-type.ts'
import { ndjsonMediaType } from '../bulk/bulk-body.ts'
import { paceRefusal } from './refusal-pacer.ts'

type Send = (edge: Edge, request: NamedRequest, reply: FastifyReply, sender: Sender) => void

const senderKey = Symbol('headrace.sender')
type AuthenticatedRequest = NamedRequest & { [senderKey]: Sender | null }

/**
 * Skips the authentication for a `knownSender`. Sends errors as the response, but throws a synchronous error from
 * outside Headrace.
 */
function authenticate(edge: Edge, request: NamedRequest, reply: FastifyReply, send: Send, knownSender: Sender | null): void {
  try {
    const sender = knownSender ?? identifySender(edge, request)
    if (sender instanceof Promise) sender.then((found) => send(edge, request, reply, found)).catch((error: Error) => refuse(reply, error))
    else send(edge, request, reply, sender)
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    refuse(reply, error)
  }
}

function refuse(reply: FastifyReply, error: Error): void {
  paceRefusal(error, () => void reply.send(error))
}

export function addAuthenticatedPost(fastify: FastifyInstance, url: string, edge: Edge, send: Send): void {
  const handler = (request: NamedRequest, reply: FastifyReply): void =>
    authenticate(edge, request, reply, send, (request as AuthenticatedRequest)[senderKey])
  fastify.decorateRequest(senderKey, null)
  let isWrapped: boolean | undefined
  let mustDefer: boolean | undefined
  // This hook runs after the `onRoute` hooks of the enclosing server, so it can see whether they have wrapped the handler.
  fastify.addHook('onRoute', (route) => {
    // The first route that the hook sees is the one below. Later routes, such as the console's, have other handlers.
    isWrapped ??= route.handler !== handler
  })
  fastify.route({
    method: 'POST',
    url,
    handler: handler as RouteHandlerMethod,
    preParsing(rawRequest, _reply, _payload, done) {
      const request = rawRequest as AuthenticatedRequest
      edge.requests += 1
      mustDefer ??= isWrapped === true || hasLateHooks(request)
      // If other code is already reading the body, its data would be lost while this hook waits for the authentication.
      if (mustDefer || request.raw.readableFlowing === true) return done()
      const sender = identifySender(edge, request)
      if (!(sender instanceof Promise)) {
        request[senderKey] = sender
        return done()
      }
      sender.then(
        (knownSender) => {
          request[senderKey] = knownSender
          done(null, recoverBufferedBody(request.raw))
        },
        (error: Error) => paceRefusal(error, () => done(error)),
      )
    },
  })
}

/**
 * Returns a new stream with the body of a single command that arrived completely before its client disconnected.
 * Node.js still has such a body in its buffer, but the destroyed request stream does not emit it.
 */
function recoverBufferedBody(raw: IncomingMessage): Readable | undefined {
  if (!raw.destroyed || !raw.complete || raw.headers['content-type']?.toLowerCase().includes(ndjsonMediaType) === true) return undefined
  return Readable.from([(raw.read() as Buffer | null) ?? Buffer.alloc(0)], { objectMode: false })
}

/** Throws, or rejects with, 'command-unknown' for a malformed name, or an error from `IdentityCache`. */
function identifySender(edge: Edge, request: NamedRequest): Sender | Promise<Sender> {
  const { name } = request.params
  const sender = edge.identities.identify(request)
  // Only the owner knows whether a well-formed name exists, because it may run a newer version of the app.
  return isName(name)
    ? sender
    : Promise.resolve(sender).then(async (knownSender) => edge.checkCommand(name, knownSender).then(() => knownSender))
}

/**
 * Late hooks run after the route's own `preParsing` hook. They are assumed to exist if Fastify's internal context is
 * not found.
 */
function hasLateHooks(request: FastifyRequest): boolean {
  const symbol = Object.getOwnPropertySymbols(request).find(({ description }) => description === 'fastify.context')
  const context = symbol === undefined ? undefined : (Reflect.get(request, symbol) as Readonly<Record<string, unknown>> | undefined)
  return context?.['preValidation'] !== null || context['preHandler'] !== null || (context['preParsing'] as unknown[]).length > 1
}
