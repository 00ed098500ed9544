/**
 * The folder of this file. It is CommonJS so that no entry of the package needs `import.meta`:
 * Jest turns ES modules into CommonJS before it runs them, and there that is a syntax error.
 */
exports.here = __dirname
