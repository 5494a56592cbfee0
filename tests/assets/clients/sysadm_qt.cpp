// Runs the protocol class of SysAdm's Qt client without its windows, and prints what the class tells them.
//
//     sysadm_qt HOST PASSWORD SECONDS
#include <QCoreApplication>
#include <QSslConfiguration>
#include <iostream>

#include "sysadm-client.h"

// The class expects these from the application.
QSettings *settings;
QSslConfiguration SSL_cfg, SSL_cfg_bridge;

int main(int count, char **arguments) {
    QCoreApplication application(count, arguments);
    sysadm_client client;
    auto print = [](const QString &line) { std::cout << line.toStdString() << std::endl; };
    QObject::connect(&client, &sysadm_client::clientAuthorized, &application, [&] { print("authorized"); });
    QObject::connect(&client, &sysadm_client::clientUnauthorized, &application, [&] { print("refused"); });
    QObject::connect(&client, &sysadm_client::statePriorityChanged, &application, [&](int priority) { print(QString("priority %1").arg(priority)); });
    QObject::connect(&client, &sysadm_client::NewEvent, &application, [&](sysadm_client::EVENT_TYPE kind, QJsonValue) {
        print(QStringList{"dispatcher", "life-preserver", "system-state"}[kind]);
    });
    client.registerForEvents(sysadm_client::DISPATCHER);
    client.registerForEvents(sysadm_client::LIFEPRESERVER);
    client.openConnection("admin", arguments[2], arguments[1]);
    QTimer::singleShot(1000 * QString(arguments[3]).toInt(), &application, &QCoreApplication::quit);
    return application.exec();
}
