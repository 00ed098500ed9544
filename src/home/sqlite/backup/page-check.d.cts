/**
 * The path of the worker script that checks SQLite files. The worker receives file URLs, and posts one message with a
 * result for each file: a description of the damage, or null.
 */
export declare const pageCheckFile: string
