/** `headrace/opentelemetry`: creates OpenTelemetry spans for commands. */
export { traceCommands } from '../operate/observe/traces.ts'
