/** `headrace/opentelemetry`: creates OpenTelemetry spans for commands. */
export { traceCommands } from '../observe/traces.ts'
