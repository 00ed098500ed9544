/** The parts of the OpenAPI description that are the same for every app. */
import { errorTable } from '../../std/errors/error-table.ts'

const outcomeStates = ['committed', 'rejected', 'failed']

export const schemas = {
  Outcome: {
    description: 'The stored outcome of a command. A repeated Idempotency-Key gets the same bytes.',
    oneOf: [
      {
        type: 'object',
        required: ['id', 'command', 'status', 'position', 'result'],
        properties: {
          id: { type: 'string' },
          command: { type: 'string' },
          status: { const: 'committed' },
          position: { type: 'integer' },
          result: {},
        },
      },
      {
        type: 'object',
        required: ['id', 'command', 'status', 'position', 'code'],
        properties: {
          id: { type: 'string' },
          command: { type: 'string' },
          status: { enum: ['rejected', 'failed'] },
          position: { type: 'integer' },
          code: { type: 'string' },
          detail: { type: 'string' },
        },
      },
    ],
  },
  Pending: {
    type: 'object',
    description: 'The command is accepted and would survive a crash; its outcome is not known yet.',
    required: ['id', 'command', 'status'],
    properties: {
      id: { type: 'string' },
      command: { type: 'string' },
      status: { const: 'pending' },
      routingValue: { type: 'string', description: 'Present if a field of the input has selected a partition. Pass it to getOutcome.' },
    },
  },
  Problem: {
    type: 'object',
    description: 'Problem details (RFC 9457).',
    required: ['type', 'title', 'status', 'detail', 'code'],
    properties: {
      type: { type: 'string', format: 'uri', description: '`urn:headrace:error:` and the code.' },
      title: { type: 'string' },
      status: { type: 'integer' },
      detail: { type: 'string' },
      code: { type: 'string', description: 'A stable error code for use in programs.', examples: Object.keys(errorTable).slice(0, 3) },
      instance: { type: 'string', format: 'uri', description: "Identifies this occurrence in the node's log." },
      issues: { type: 'array', items: {}, description: 'For `input-invalid`: the invalid fields and the problem with each.' },
      reason: { type: 'string', description: 'For `caller-refused` and `query-rejected`: the reason, as a code defined by the app.' },
      rateLimit: {
        type: 'object',
        description: 'For `rate-limited`: the rate limit that was exceeded.',
        properties: { policy: { type: 'string' }, commands: { type: 'integer' }, seconds: { type: 'integer' } },
      },
      retryAfter: { type: 'integer', minimum: 1, description: 'Seconds to wait before retrying the request.' },
      line: { type: 'integer', minimum: 1, description: 'In a bulk response: the line number.' },
      id: { type: 'string', description: 'In a bulk response: the id of the line.' },
    },
  },
}

export const parameters = {
  IdempotencyKey: {
    name: 'Idempotency-Key',
    in: 'header',
    description:
      'Identifies the command: 1 to 128 visible ASCII characters, quoted or bare, unique per tenant and command. The same key gets the same outcome. Required for `application/json`; lines of a bulk request carry their own `id`.',
    schema: { type: 'string', minLength: 1, maxLength: 130 },
  },
  Prefer: {
    name: 'Prefer',
    in: 'header',
    description:
      '`wait=N`: wait at most N seconds for the outcome (RFC 7240), then 202. `respond-async`: 202 as soon as the command is durable.',
    schema: { type: 'string' },
  },
}

export const responseHeaders = {
  RetryAfter: { description: 'Seconds to wait before retrying the request.', schema: { type: 'integer', minimum: 1 } },
  RateLimitPolicy: { description: 'For `rate-limited`: the rate, as `q` commands in `w` seconds.', schema: { type: 'string' } },
  RateLimit: { description: 'For `rate-limited`: how many commands are allowed in the next `w` seconds.', schema: { type: 'string' } },
  Location: { description: 'The URL at which the outcome will be available.', schema: { type: 'string', format: 'uri-reference' } },
  Status: { description: 'The state of the command.', schema: { type: 'string', enum: [...outcomeStates, 'pending'] } },
  PreferenceApplied: { description: 'The preferences from the Prefer header that were applied.', schema: { type: 'string' } },
}

const outcomeHeaders = {
  'Headrace-Status': { $ref: '#/components/headers/Status' },
  'Preference-Applied': { $ref: '#/components/headers/PreferenceApplied' },
}
const outcomeContent = { 'application/json': { schema: { $ref: '#/components/schemas/Outcome' } } }

export const responses = {
  shared: {
    Outcome: {
      description: 'The command was committed or rejected. For a bulk request, the response has one line per request line.',
      headers: outcomeHeaders,
      content: {
        ...outcomeContent,
        'application/x-ndjson': {
          schema: {
            anyOf: [
              { $ref: '#/components/schemas/Outcome' },
              { $ref: '#/components/schemas/Pending' },
              { $ref: '#/components/schemas/Problem' },
            ],
          },
        },
      },
    },
    StoredOutcome: {
      description: 'The outcome: committed, rejected or failed.',
      headers: outcomeHeaders,
      content: { ...outcomeContent, 'text/event-stream': { schema: { type: 'string' } } },
    },
    Pending: {
      description: 'The command is durable; its outcome is not known yet.',
      headers: { ...outcomeHeaders, Location: { $ref: '#/components/headers/Location' } },
      content: { 'application/json': { schema: { $ref: '#/components/schemas/Pending' } } },
    },
  },
  failed: {
    description: 'The command failed and was dead-lettered (an outcome document), or the node had an internal error (a problem document).',
    headers: outcomeHeaders,
    content: { ...outcomeContent, 'application/problem+json': { schema: { $ref: '#/components/schemas/Problem' } } },
  },
}
