// Restricts a statically linked glibc to its built-in lookups: the files in /etc, and DNS.
//
// It would otherwise load the NSS modules that /etc/nsswitch.conf names, and with them the host's own glibc, which
// crashes if its version differs. Configuring glibc also covers the lookups of the standard library and of every
// dependency. The `files` and `dns` services are built in from glibc 2.34 on.

#include <nss.h>
#include <stdio.h>
#include <stdlib.h>

static void configure(const char *database, const char *services) {
    if (__nss_configure_lookup(database, services) != 0) {
        // deploy/common.sh looks for this text in the stripped binary.
        fprintf(stderr, "chronik-agent: cannot disable NSS modules for %s: %m\n", database);
        exit(1);
    }
}

// Runs before main, because the call is not thread-safe. It also stops glibc from rereading nsswitch.conf.
__attribute__((constructor)) static void use_builtin_lookups(void) {
    static const char *const others[] = {
        "aliases", "ethers",    "group",     "gshadow", "initgroups", "netgroup", "networks",
        "passwd",  "protocols", "publickey", "rpc",     "services",   "shadow",   NULL,
    };
    configure("hosts", "files dns");
    for (const char *const *database = others; *database; database++) {
        configure(*database, "files");
    }
}
